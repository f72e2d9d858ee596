//! Keeps copies of the public files that only other releases have. During a rolling deploy a browser gets
//! its page from one node and the scripts from another, and afterwards old tabs still load parts of their bundle.
//!
//! A node asks the other members when it starts, and when a file is missing. All missing files share one round of
//! questions, so requests for made-up names cannot flood the cluster.

use super::file::{File, Files};
use super::names;
use futures_util::future::join_all;
use ringwork_core::ids::NodeId;
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, codec};
use ringwork_http::front::Problem;
use ringwork_platform::post::Permits;
use ringwork_platform::time::{Clock, Moment};
use ringwork_runtime::node::NodeCore;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

const SERVICE: &str = "\0public-files";
const COPIES_BYTES_MAX: usize = 64 * 1024 * 1024;
const PIECE_BYTES: usize = 256 * 1024;
/// For the parts of a bundle, and for other files, which may have been removed on purpose.
const BUNDLE_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
const OTHERS_KEPT_FOR: Duration = Duration::from_secs(60);

const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const FOUND_WITHIN: Duration = Duration::from_secs(10);
const WAITING_MAX: usize = 256;
/// The pause between two rounds grows with their cost.
const PAUSE_FOR_A_MEMBER: Duration = Duration::from_millis(10);
/// A node looks so often for members that it has not heard yet, and for copies that have expired.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A member that does not answer is asked so often without a missing file.
const INTRODUCTIONS_MAX: u32 = 10;

#[derive(Serialize, Deserialize)]
enum Question {
    /// A member with the same digest leaves out its own files.
    List {
        digest: u128,
        with_copies: bool,
    },
    Piece {
        path: String,
        start: usize,
    },
}

#[derive(Serialize, Deserialize)]
enum Answer {
    List(Vec<Listed>),
    Piece(Blob),
}

impl Wire for Question {}
impl Wire for Answer {}

#[derive(Serialize, Deserialize)]
struct Listed {
    path: String,
    hash: u128,
    bytes: usize,
    /// The copy of a copy does not outlive it.
    kept_for: Duration,
}

#[derive(Default)]
struct Copies {
    /// With the time at which each one expires.
    files: BTreeMap<String, (Arc<File>, Moment)>,
    rounds_begun: u64,
    rounds_ended: u64,
    /// Of the last round.
    failed: Failed,
}

#[derive(Default)]
struct Failed {
    /// Those that were listed, but could not be copied.
    files: BTreeSet<String>,
    has_silent_member: bool,
}

impl Failed {
    /// Other paths still get 404 while a member is down, because most of them are made up.
    fn may_include(&self, path: &str) -> bool {
        self.files.contains(path) || self.has_silent_member && names::is_of_bundle(path)
    }
}

impl Copies {
    /// Removes the copies that expire first, but none that would outlive the new one. Returns whether that fits now.
    fn make_room(&mut self, bytes: usize, expires: Moment) -> bool {
        let Some(others_max) = COPIES_BYTES_MAX.checked_sub(bytes) else { return false };
        while self.files.values().map(|(file, _)| file.content.len()).sum::<usize>() > others_max {
            let first = self.files.iter().map(|(path, (_, expires))| (*expires, path)).min();
            let Some((_, path)) = first.filter(|(first, _)| *first < expires) else { return false };
            let path = path.clone();
            self.files.remove(&path);
        }
        true
    }
}

pub(super) struct OtherReleases {
    own: Arc<Files>,
    /// Of the names of the own files.
    digest: u128,
    copies: watch::Sender<Copies>,
    round_wanted: Notify,
    waiting: Arc<Permits>,
    clock: Clock,
}

impl OtherReleases {
    pub(super) fn start(own: Arc<Files>, core: &Arc<NodeCore>) -> Arc<Self> {
        let paths = Vec::from_iter(own.keys().map(String::as_str)).join("\0");
        let releases = Arc::new(Self {
            own,
            digest: xxhash_rust::xxh3::xxh3_128(paths.as_bytes()),
            copies: watch::Sender::default(),
            round_wanted: Notify::new(),
            waiting: Permits::new(WAITING_MAX),
            clock: core.clock.clone(),
        });

        let asked = releases.clone();
        core.calls.answer(SERVICE, move |question, reply| {
            if let Ok(answer) =
                codec::decode(&question).and_then(|question| codec::encode(&asked.answer(question)))
            {
                reply(answer);
            }
        });
        actix_rt::spawn(releases.clone().keep_current(Arc::downgrade(core)));
        releases
    }

    fn copy_of(&self, path: &str) -> Option<Arc<File>> {
        self.copies.borrow().files.get(path).map(|(file, _)| file.clone())
    }

    /// `None` if no member has the file.
    pub(super) async fn find(&self, path: &str) -> Result<Option<Arc<File>>, Problem> {
        if let Some(file) = self.copy_of(path) {
            return Ok(Some(file));
        }

        let refused = |why| Problem::refused(&Refusal::Overloaded).because(why).of_a_read();
        let _place =
            self.waiting.take().ok_or_else(|| refused("too many requests wait for missing files"))?;

        // A round that has begun earlier may have missed a node that has just started.
        let mut changes = self.copies.subscribe();
        let begun = changes.borrow().rounds_begun;
        self.round_wanted.notify_one();

        let ended = changes.wait_for(|copies| copies.rounds_ended > begun || copies.files.contains_key(path));
        let is_certain =
            matches!(timeout(FOUND_WITHIN, ended).await, Ok(Ok(copies)) if !copies.failed.may_include(path));
        match self.copy_of(path) {
            None if !is_certain => Err(refused("the files of another release cannot be copied to this node")),
            found => Ok(found),
        }
    }

    fn answer(&self, question: Question) -> Answer {
        match question {
            Question::List { digest, with_copies } => {
                Answer::List(self.list(digest != self.digest, with_copies))
            }
            Question::Piece { path, start } => {
                let file = self.own.get(&path).cloned().or_else(|| self.copy_of(&path));
                let content = file.map(|file| file.content.clone()).unwrap_or_default();
                let start = start.min(content.len());
                Answer::Piece(Blob(content.slice(start..content.len().min(start + PIECE_BYTES))))
            }
        }
    }

    fn list(&self, with_own: bool, with_copies: bool) -> Vec<Listed> {
        let listed = |path: &String, file: &File, kept_for| Listed {
            path: path.clone(),
            hash: file.hash,
            bytes: file.content.len(),
            kept_for,
        };
        let mut all = Vec::new();

        for (path, file) in self.own.iter().take_while(|_| with_own) {
            let kept_for = if names::is_of_bundle(path) { BUNDLE_KEPT_FOR } else { OTHERS_KEPT_FOR };
            all.push(listed(path, file, kept_for));
        }
        for (path, (file, expires)) in self.copies.borrow().files.iter().take_while(|_| with_copies) {
            all.push(listed(path, file, expires.saturating_sub(self.clock.moment())));
        }
        all
    }

    /// It ends with the node.
    async fn keep_current(self: Arc<Self>, core: Weak<NodeCore>) {
        let mut heard = BTreeSet::new();
        let mut introductions = BTreeMap::<NodeId, u32>::new();
        let mut is_wanted = false;

        while let Some(core) = core.upgrade() {
            let mut members = Vec::from_iter(core.ring.load().state().members().map(|(node, _)| node));
            members.retain(|node| {
                let attempts = introductions.entry(*node).or_default();
                *attempts = attempts.saturating_add(1);
                *node != core.id && (is_wanted || !heard.contains(node) && *attempts <= INTRODUCTIONS_MAX)
            });

            let now = self.clock.moment();
            self.copies.send_modify(|copies| {
                copies.files.retain(|_, (_, expires)| *expires > now);
                copies.rounds_begun += u64::from(is_wanted);
            });
            let failed = self.copy_from(&core, &members, &mut heard).await;
            self.copies.send_modify(|copies| {
                copies.rounds_ended = copies.rounds_begun;
                copies.failed = failed;
            });

            drop(core);
            sleep(PAUSE_FOR_A_MEMBER * members.len() as u32).await;
            is_wanted = timeout(LOOK_EVERY, self.round_wanted.notified()).await.is_ok();
        }
    }

    async fn copy_from(&self, core: &NodeCore, members: &[NodeId], heard: &mut BTreeSet<NodeId>) -> Failed {
        let now = self.clock.moment();
        let list = async |node: &NodeId| {
            let question = Question::List { digest: self.digest, with_copies: !heard.contains(node) };
            core.ask_node(*node, SERVICE, &question, ANSWER_WITHIN).await
        };
        let answers = join_all(members.iter().map(list)).await;

        let mut failed = Failed::default();
        for (node, answer) in members.iter().zip(answers) {
            let Ok(Answer::List(files)) = answer else {
                failed.has_silent_member = true;
                continue;
            };
            let mut is_answering = true;

            for listed in files.into_iter().filter(|listed| !self.own.contains_key(&listed.path)) {
                let expires = now + listed.kept_for.min(BUNDLE_KEPT_FOR);
                let mut file = self.copy_of(&listed.path);
                if file.is_none()
                    && is_answering
                    && self.copies.send_if_modified(|copies| copies.make_room(listed.bytes, expires))
                {
                    file = download(core, *node, &listed).await;
                    is_answering = file.is_some();
                }

                match file {
                    Some(file) => self.keep(listed.path, file, expires),
                    None => _ = failed.files.insert(listed.path),
                }
            }
            heard.extend(is_answering.then_some(*node));
        }
        failed
    }

    fn keep(&self, path: String, file: Arc<File>, expires: Moment) {
        self.copies.send_modify(|copies| {
            let (_, kept_until) = copies.files.entry(path).or_insert((file, expires));
            *kept_until = expires.max(*kept_until);
        });
    }
}

async fn download(core: &NodeCore, node: NodeId, listed: &Listed) -> Option<Arc<File>> {
    debug_assert!(listed.bytes <= COPIES_BYTES_MAX, "there is room for it");
    let mut content = Vec::with_capacity(listed.bytes);
    for start in (0..listed.bytes).step_by(PIECE_BYTES) {
        let question = Question::Piece { path: listed.path.clone(), start };
        let Answer::Piece(piece) = core.ask_node(node, SERVICE, &question, ANSWER_WITHIN).await.ok()? else {
            return None;
        };
        content.extend_from_slice(&piece);
    }
    Some(File::new(&listed.path, content.into())).filter(|file| file.hash == listed.hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_copies_make_room_for_newer_ones_only() {
        let half = File::new("/a.js", vec![0; COPIES_BYTES_MAX / 2].into());
        let at = Moment::from_secs;
        let mut copies = Copies::default();
        copies.files.insert("/newer".to_owned(), (half.clone(), at(20)));
        copies.files.insert("/older".to_owned(), (half, at(10)));

        assert!(!copies.make_room(COPIES_BYTES_MAX + 1, at(30)));
        assert!(!copies.make_room(1, at(10)));
        assert_eq!(copies.files.len(), 2);

        assert!(copies.make_room(1, at(30)));
        assert_eq!(Vec::from_iter(copies.files.keys()), ["/newer"]);
    }
}
