//! Replication between clusters, and change streams. Core has the rules, vnodes the feeds. This module does not know
//! HTTP: a [`LinkHost`] carries the requests.
//!
//! | at | file | about |
//! |---|---|---|
//! | the source | `supervisor` | starts a sender for each link and module, and removes old feeds |
//! | | `sender`, `round`, `batch` | which groups are sent, what is read, and how it is packed |
//! | | `job_data` | finds the data of jobs that only other replicas have |
//! | | `peer` | requests to the target: URLs, deadlines, bandwidth |
//! | | `progress`, `collector`, `status` | how far this node and the cluster have got |
//! | | `administration`, `definitions` | what operators change |
//! | the target | `receiver`, `replicas` | checks a request, and passes it to the replicas |
//! | both | `protocol`, `members` | messages between clusters, and within one |

mod administration;
mod batch;
mod collector;
mod definitions;
mod job_data;
mod members;
mod peer;
mod progress;
mod protocol;
mod receiver;
mod replicas;
mod round;
mod sender;
pub mod status;
mod supervisor;

pub use administration::LinkKind;
pub use definitions::Copied;
pub use peer::shown_url;
pub use progress::Goal;
pub use receiver::Incoming;

use crate::context::metadata;
use crate::context::node_core::NodeCore;
use crate::context::refusal::AdministrationRefusal;
use crate::partition::linked::{LinkedService, ModuleFacts};
use crate::platform::post::Later;
use bytes::Bytes;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::ClusterId;
use ringwork_core::replication::directory::{Directory, Endpoint, Link, LinkedModule};
use ringwork_core::replication::duty::Duty;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Posts a body to one URL, and returns that of a successful answer.
pub type Post = Box<dyn Fn(Bytes) -> Later<Result<Bytes, String>>>;

/// Gets the key of an item, its encoding and its version, and appends its lines to the body for a stream.
pub type Render = Box<dyn FnMut(&[u8], &[u8], &str, &mut Vec<u8>) -> Result<(), String>>;

/// What replication needs from the program around a node.
pub trait LinkHost: Send + Sync {
    /// Prepares requests to one of the URLs. It is called again after each failure.
    fn connect(&self, endpoint: &Endpoint, url: &str, kind: LinkKind) -> Result<Post, String>;
    /// `None` if the module cannot be streamed.
    fn renderer(&self, module: &str, metadata: &Metadata) -> Option<Render>;
    /// Why the module must not be sent to another cluster.
    fn obstacle(&self, module: &str, metadata: &Metadata) -> Option<String>;
    /// Whether a namespace of the metadata has definitions that the items of this module need.
    fn has_definitions(&self, module: &str, namespace: &str) -> bool;
}

/// One node's part in all links.
pub struct Replication {
    node: Arc<NodeCore>,
    services: BTreeMap<&'static str, Arc<dyn LinkedService>>,
    host: Box<dyn LinkHost>,
    progress: progress::Progress,
    /// Many requests bring the same duty, and one of them stores it.
    adopting: tokio::sync::Mutex<()>,
}

type Outcome<T> = Result<T, AdministrationRefusal>;

fn refused(why: impl Into<String>) -> AdministrationRefusal {
    AdministrationRefusal::new("link-refused", why)
}

fn unknown_link(name: &str) -> AdministrationRefusal {
    let name: String = name.chars().take(80).collect();
    AdministrationRefusal::new(
        "unknown-link",
        format!("there is no link {name:?}; see 'ringwork replication status'"),
    )
}

fn expiry_of(link: &str, module: &str) -> String {
    format!(
        "the link {link} has expired: it was down for about as long as {module} remembers deletions, so deleted data \
         could come back. Replace the outdated side by an empty one, or resume the link with --accept-old-data"
    )
}

impl Replication {
    pub(crate) fn start(
        node: Arc<NodeCore>,
        services: impl Iterator<Item = Arc<dyn LinkedService>>,
        host: Box<dyn LinkHost>,
    ) -> Arc<Self> {
        let services = services.map(|service| (service.facts().name, service)).collect();
        let this = Arc::new(Self {
            node,
            services,
            host,
            progress: Default::default(),
            adopting: Default::default(),
        });
        members::answer(&this);
        supervisor::start_when_needed(&this);
        this
    }

    fn cluster(&self) -> ClusterId {
        self.node.ring.load().state().cluster()
    }

    fn service(&self, module: &str) -> Result<&Arc<dyn LinkedService>, String> {
        self.services.get(module).ok_or_else(|| {
            let known = Vec::from_iter(self.services.keys().copied()).join(", ");
            let module: String = module.chars().take(80).collect();
            format!(
                "node {} has no module {module:?} that can be linked; choose with --module from {known}",
                self.node.name
            )
        })
    }

    fn directory(&self) -> Result<Arc<Directory>, String> {
        let directory = self.node.link_directory();
        match &directory.unreadable {
            Some(key) => Err(format!("node {} cannot read the entry {key:?} about links", self.node.name)),
            None => Ok(directory),
        }
    }

    fn link(&self, name: &str) -> Outcome<Link> {
        self.directory().map_err(refused)?.links.get(name).cloned().ok_or_else(|| unknown_link(name))
    }

    fn is_expired(&self, linked: LinkedModule, facts: ModuleFacts) -> bool {
        let expires_ms = self.node.link_directory().expires_ms(linked, facts.deletions_kept_ms);
        expires_ms.is_some_and(|expires_ms| expires_ms <= self.node.clock.wall_ms())
    }

    fn duty(&self, module: &str) -> Option<Duty> {
        self.node.link_directory().duties.get(module).copied()
    }

    /// Stores the duty that another cluster knows, if it is later.
    async fn adopt(&self, module: &'static str, duty: Option<Duty>) -> Result<(), String> {
        let later = || duty.filter(|_| duty > self.duty(module));
        if later().is_none() {
            return Ok(());
        }

        let _alone = self.adopting.lock().await;
        let Some(duty) = later() else { return Ok(()) };
        let joined = self.change(move |directory| {
            directory.join_duty(module, duty);
            Ok(())
        });
        joined.await.map_err(|refusal| refusal.detail)
    }

    /// Changes the directory on all members that answer.
    async fn change(
        &self,
        change: impl FnOnce(&mut Directory) -> Outcome<()> + Send + 'static,
    ) -> Outcome<()> {
        self.change_with(Box::new(change)).await
    }

    async fn change_with(&self, change: DirectoryChange) -> Outcome<()> {
        let changed = metadata::change(&self.node, |metadata, at| {
            let mut directory = Directory::of(metadata);
            change(&mut directory)?;
            directory
                .store(metadata, at)
                .map_err(|refusal| AdministrationRefusal::of_entry(&refusal, "bad-request"))
        });
        Box::pin(changed).await.map(drop)
    }
}

type DirectoryChange = Box<dyn FnOnce(&mut Directory) -> Outcome<()> + Send>;
