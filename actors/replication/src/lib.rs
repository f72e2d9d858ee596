//! Replication between clusters, change streams, and the changes for an archive. Core has the rules, vnodes the feeds.
//! This crate does not know HTTP: a [`LinkHost`] carries the requests.
//!
//! | at | file | about |
//! |---|---|---|
//! | the source | `supervisor` | starts a sender for each link and module, and removes old feeds |
//! | | `sender`, `round`, `batch` | which groups are sent, what is read, and how it is packed |
//! | | `batch_limit`, `refused` | how large a request may be, and the items that wait because they were refused |
//! | | `contact` | asks the target whether it still has everything, and tells it how complete it is |
//! | | `stream` | the versions of lines, and what is sent again when a definition changes |
//! | | `successors` | sends an item again after the deletion of an earlier one with its name |
//! | | `job_data` | finds the data of jobs that only other replicas have |
//! | | `peer` | requests to the target: URLs, deadlines, bandwidth |
//! | | `progress`, `collector`, `status` | how far this node and the cluster have got |
//! | | `administration`, `definitions` | what operators change |
//! | | [`archive`] | the steps in which an archive pulls the changes of all replicas |
//! | the target | `receiver`, `replicas` | checks a request, and passes it to the replicas |
//! | | `sources` | answers `contact`, and knows how complete this cluster is |
//! | both | `protocol`, `members` | messages between clusters, and within one |
//! | | `notes`, `limits` | what a cluster remembers of the other one, and the settings that have to agree |
//! | | `recovery` | lost writes, and the links' part in an undelete or a rollback |
//!
//! This crate is internal: any release may change it. `ringwork-runtime` has the paths that earlier releases promised.

mod administration;
pub mod archive;
mod batch;
mod batch_limit;
mod collector;
mod contact;
mod definitions;
mod job_data;
mod limits;
mod members;
mod notes;
mod peer;
mod progress;
mod protocol;
mod receiver;
mod recovery;
mod refused;
mod replicas;
mod round;
mod sender;
mod sources;
pub mod status;
mod stream;
mod successors;
mod supervisor;

pub use administration::LinkKind;
pub use definitions::{Copied, Replacement};
pub use limits::Limit;
#[doc(hidden)]
pub use notes::{NAMESPACE as NOTES, RECOVERIES};
pub use peer::Obstacle;
pub use peer::shown_url;
pub use progress::Goal;
pub use receiver::Incoming;
#[doc(hidden)]
pub use recovery::may_delete_all;
pub use successors::Successor;

use bytes::Bytes;
use notes::Notes;
use ringwork_cluster::context::metadata;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::context::refusal::AdministrationRefusal;
use ringwork_cluster::partition::linked::{LinkedService, ModuleFacts};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::ClusterId;
use ringwork_core::internal::JobOwner;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::replication::directory::{Directory, Endpoint, Link, LinkedModule};
use ringwork_platform::post::Later;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Posts a body to one URL, and returns that of a successful answer.
pub type Post = Box<dyn Fn(Bytes) -> Later<Result<Bytes, String>>>;

/// The same, with a failure that says what it means for the next request.
#[doc(hidden)]
pub type TypedPost = Box<dyn Fn(Bytes) -> Later<Result<Bytes, PostFailure>>>;

/// Why a [`TypedPost`] has failed.
#[doc(hidden)]
pub struct PostFailure {
    /// For the operator.
    pub why: String,
    /// `None` if the host has only a [`Post`]. [`LinkHost::obstacle_in`] is asked then.
    pub obstacle: Option<Obstacle>,
}

/// Gets the key of an item, its encoding and its version, and appends its lines to the body for a stream.
pub type Render = Box<dyn FnMut(&[u8], &[u8], &str, &mut Vec<u8>) -> Result<(), String>>;

/// What replication needs from the program around a node.
pub trait LinkHost: Send + Sync {
    /// Prepares requests to one of the URLs. It is called again after each failure.
    fn connect(&self, endpoint: &Endpoint, url: &str, kind: LinkKind) -> Result<Post, String>;

    /// The same, for a host that knows what its failures mean.
    #[doc(hidden)]
    fn connect_typed(&self, endpoint: &Endpoint, url: &str, kind: LinkKind) -> Result<TypedPost, String> {
        let post = self.connect(endpoint, url, kind)?;
        Ok(Box::new(move |body| {
            let answer = post(body);
            Box::pin(async { answer.await.map_err(|why| PostFailure { why, obstacle: None }) })
        }))
    }

    /// `None` if the module cannot be streamed.
    fn renderer(&self, module: &str, metadata: &Metadata) -> Option<Render>;
    /// Why the module must not be sent to another cluster.
    fn obstacle(&self, module: &str, metadata: &Metadata) -> Option<String>;
    /// Whether a namespace of the metadata has definitions that the items of this module need.
    fn has_definitions(&self, module: &str, namespace: &str) -> bool;

    /// What two equal definitions have in common. `None` if this one has no effect.
    fn meaning(&self, _module: &str, _metadata: &Metadata, _name: &str, value: &[u8]) -> Option<Vec<u8>> {
        Some(value.to_vec())
    }

    /// Why a cluster with so many copies could not serve the items of a definition.
    #[doc(hidden)]
    fn objection(&self, _module: &str, _value: &[u8], _copies: usize) -> Option<String> {
        None
    }

    /// How a definition takes the place of one that differs, or why it cannot.
    fn replacement(
        &self,
        _module: &str,
        _metadata: &Metadata,
        _name: &str,
        _old: &[u8],
        new: &[u8],
    ) -> Result<Replacement, String> {
        Ok(Replacement::new(new.to_vec()))
    }

    /// The settings of a module that linked clusters compare.
    fn limits(&self, _module: &str) -> Vec<Limit> {
        Vec::new()
    }

    /// The prefixes of keys whose lines in a stream depend on definitions, each with a text that changes with them.
    fn renderings(&self, _module: &str, _metadata: &Metadata) -> BTreeMap<Vec<u8>, String> {
        BTreeMap::new()
    }

    /// The item whose lines in a stream now have the name of the one with this routing key, if that is another one.
    #[doc(hidden)]
    fn successor(&self, _module: &str, _metadata: &Metadata, _routing_key: &[u8]) -> Option<Successor> {
        None
    }

    /// Names an encoded item for the operator.
    fn item_name(&self, _module: &str, _item: &[u8]) -> Option<String> {
        None
    }

    /// What an error of a [`Post`] says about the body of its request.
    fn obstacle_in(&self, _error: &str) -> Obstacle {
        Obstacle::Other
    }
}

/// One node's part in all links.
pub struct Replication {
    node: Arc<NodeCore>,
    services: BTreeMap<&'static str, Arc<dyn LinkedService>>,
    host: Box<dyn LinkHost>,
    progress: progress::Progress,
    /// Many requests bring the same job owner, and one of them stores it.
    adopting: tokio::sync::Mutex<()>,
    heard: sources::Heard,
    versions: stream::Versions,
    archiving: archive::Archiving,
    started: Moment,
    this: Weak<Self>,
}

type Outcome<T> = Result<T, AdministrationRefusal>;

fn refused(why: impl Into<String>) -> AdministrationRefusal {
    AdministrationRefusal::new("link-refused", why)
}

fn unknown_link(name: &str) -> AdministrationRefusal {
    let name: String = name.chars().take(80).collect();
    AdministrationRefusal::new(
        "unknown-link",
        format!("there is no link {name:?}; see '{PROGRAM} replication status'"),
    )
}

fn expiry_of(link: &str, module: &str) -> String {
    format!(
        "the link {link} has expired: it was down for about as long as {module} remembers deletions, so deleted data \
         could come back. Keep the side that serves the clients, and replace the other by an empty one; or resume the \
         link with --accept-old-data"
    )
}

impl Replication {
    /// Starts the links of a node for these services. `host` carries their requests.
    pub fn start(
        node: Arc<NodeCore>,
        services: impl Iterator<Item = Arc<dyn LinkedService>>,
        host: Box<dyn LinkHost>,
    ) -> Arc<Self> {
        let services = services.map(|service| (service.facts().name, service)).collect();
        let this = Arc::new_cyclic(|this| Self {
            started: node.clock.moment(),
            node,
            services,
            host,
            progress: Default::default(),
            adopting: Default::default(),
            heard: Default::default(),
            versions: Default::default(),
            archiving: Default::default(),
            this: this.clone(),
        });
        members::answer(&this);
        supervisor::start_when_needed(&this);
        this
    }

    fn cluster(&self) -> ClusterId {
        self.node.ring.load().state().cluster()
    }

    /// When this process has started, by the present clock.
    fn started_ms(&self) -> u64 {
        let running = self.node.clock.moment().saturating_sub(self.started);
        self.node.clock.wall_ms().saturating_sub(running.as_millis() as u64)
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
        expires_ms.is_some_and(|expires_ms| expires_ms <= self.node.majority_ms())
    }

    fn job_owner(&self, module: &str) -> Option<JobOwner> {
        self.node.link_directory().duties.get(module).copied()
    }

    /// Stores the job owner that another cluster knows, if it is later.
    async fn adopt(&self, module: &'static str, owner: Option<JobOwner>) -> Result<(), String> {
        let later = || owner.filter(|_| owner > self.job_owner(module));
        if later().is_none() {
            return Ok(());
        }

        let _alone = self.adopting.lock().await;
        let Some(owner) = later() else { return Ok(()) };
        let joined = self.change(move |directory| {
            directory.join_duty(module, owner);
            Ok(())
        });
        joined.await.map_err(|refusal| refusal.detail)
    }

    /// Changes the directory on all members that answer.
    async fn change(
        &self,
        change: impl FnOnce(&mut Directory) -> Outcome<()> + Send + 'static,
    ) -> Outcome<()> {
        self.change_with_notes(|directory, _| change(directory)).await
    }

    /// The same for the directory and the notes together.
    async fn change_with_notes(
        &self,
        change: impl FnOnce(&mut Directory, &mut Notes<'_>) -> Outcome<()> + Send + 'static,
    ) -> Outcome<()> {
        self.change_with(Box::new(change)).await
    }

    async fn change_with(&self, change: DirectoryChange) -> Outcome<()> {
        let changed = metadata::change(&self.node, |metadata, at| {
            let mut changed = metadata.clone();
            let mut directory = Directory::of(metadata);
            change(&mut directory, &mut Notes::new(&mut changed, at))?;
            directory
                .store(&mut changed, at)
                .map_err(|refusal| AdministrationRefusal::of_entry(&refusal, "bad-request"))?;
            *metadata = changed;
            Ok(())
        });
        Box::pin(changed).await.map(drop)
    }
}

type DirectoryChange = Box<dyn FnOnce(&mut Directory, &mut Notes<'_>) -> Outcome<()> + Send>;
