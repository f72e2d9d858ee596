//! What all nodes share: members and ownership ([`membership`]), settings and properties ([`metadata`]), and which
//! replicas may lack data ([`completeness`]) or deletions (`stability`).

pub(crate) mod capacity;
pub mod completeness;
pub(crate) mod losses;
pub mod membership;
pub mod metadata;
pub(crate) mod scale;
pub(crate) mod stability;
#[doc(hidden)]
pub mod uptime;
