//! ringwork: a masterless, actor-based node runtime. You give it a vnode module (a small state machine over
//! keyed items that merge), and it gives you partitioning, replication, quorums, durability and operations.
//!
//! This crate is a node with chat, kv and search. The crate `ringwork-node` has the same paths without these three, and
//! compiles much faster.
//!
//! | to | see |
//! |---|---|
//! | write an entity | the feature `entities`, or the crate `ringwork-entity` |
//! | write a module | [`prelude`] |
//! | add it to a node, and call it from routes | [`modules`], [`program::run`] |
//! | test it | [`testing`], and the crate `ringwork-sim` |
//! | run a node inside another program | [`server`] and [`settings`], or [`node`] without HTTP |
//!
//! The inner parts are hidden here. What a release has made public keeps compiling all the same.
//!
//! A node inside another program, with its data in memory:
//!
//! ```
//! use ringwork::chat::{Chat, ChatConfig, ChatItem, Content, MessageId};
//! use ringwork::core::clock::hybrid::HybridTime;
//! use ringwork::core::routing::quorum::Verdict;
//! use ringwork::node::{Node, Placement};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! actix_rt::System::new().block_on(async {
//!     let options = ringwork::server::trial_options(Placement::Here);
//!     let node = Node::builder(options).service::<Chat>(ChatConfig::default()).start().await?;
//!     let chat = node.service::<Chat>().ok_or("chat is not hosted")?;
//!
//!     let id = MessageId::from_stamp(node.core().stamp_above(HybridTime::default()));
//!     let content = Content { text: "hello".into(), from: None };
//!     let written = chat.key(b"ann").merge(ChatItem::Message { user: "ann".into(), id, content }).await?;
//!     assert_eq!(written.verdict, Verdict::Done);
//!     node.stop(std::time::Duration::from_secs(5)).await?;
//!     Ok(())
//! })
//! # }
//! ```

mod compat;
#[doc(hidden)]
pub mod create;
#[doc(hidden)]
pub mod fuzzing;
pub mod program;
#[doc(hidden)]
pub mod reference;
pub mod server;
#[doc(hidden)]
pub mod services;
pub mod settings;

#[cfg(feature = "entities")]
#[doc(hidden)]
pub use ringwork_entity::generated;
#[cfg(feature = "simulation")]
pub use ringwork_entity::simulation;
#[cfg(feature = "entities")]
pub use ringwork_entity::{entities, entity};
#[doc(inline)]
pub use ringwork_node::{declare, modules, node, prelude, testing};
#[doc(hidden)]
pub use {
    compat::{cli, http, start},
    ringwork_bench as bench, ringwork_chat as chat,
    ringwork_node::{command, config, core, dev, front, operate, runtime, security},
    ringwork_search as search,
    services::kv::store as kv,
};
