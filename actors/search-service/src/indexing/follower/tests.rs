//! Rounds of the follower, run one by one, with a source that makes a round end in the middle of a vnode.

use super::*;
use crate::indexing::version;
use crate::sources::Wanted;
use ringwork_chat::{Chat, ChatConfig, ChatItem, Content, MessageId};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::routing::preflist::RingView;
use ringwork_platform::spawner::Placement;
use ringwork_runtime::node::Node;
use ringwork_search::schema::DEFAULT_XML;
use std::cell::Cell;

const MESSAGES: u64 = 5;

thread_local! {
    static INDEXES: Cell<&'static [&'static str]> = const { Cell::new(&[]) };
}

/// Puts every message into the index `all`. The first one takes longer than a round may read.
struct Slow {
    delay: Duration,
    cpu_time: Duration,
}

impl Source for Slow {
    type Vnode = Chat;

    fn indexes(_: &Metadata, _: usize) -> BTreeMap<String, Wanted> {
        let wanted = || Wanted { schema: DEFAULT_XML.to_owned(), incarnation: 1, selection: None };
        INDEXES.get().iter().map(|name| ((*name).to_owned(), wanted())).collect()
    }

    #[allow(clippy::disallowed_methods)] // stands for waiting for the processor
    fn entry(&mut self, _: &Arc<Metadata>, _: &[u8], item: Option<ChatItem>, _: u64) -> Option<Entry> {
        std::thread::sleep(std::mem::take(&mut self.delay));
        let until = thread_cpu_time() + std::mem::take(&mut self.cpu_time);
        while thread_cpu_time() < until {}

        let ChatItem::Message { user, id, .. } = item? else { return None };
        let texts = vec![format!(r#"{{"id": "{id}"}}"#)];
        Some(Entry {
            index: "all".into(),
            id: id.to_string(),
            routing_key: user.into(),
            texts,
            ..Entry::default()
        })
    }
}

/// Sends messages whose ids sort below those of any `first` that is larger.
async fn send(calls: &Service<Chat>, first: u64) {
    for number in first..first + MESSAGES {
        let mut stamp = calls.core().node.stamp_above(Default::default());
        stamp.time.0 = number << 16;
        let content = Content { text: "hello".into(), from: None };
        let item = ChatItem::Message { user: "ann".into(), id: MessageId::from_stamp(stamp), content };
        assert_eq!(calls.key(b"ann").merge(item).await.unwrap().acks, 1);
    }
}

/// A follower that has read the first page of the vnode with the messages, and that vnode's partition.
async fn interrupted(indexes: &'static [&'static str]) -> (Node, Follower<Slow>, Partition) {
    let mut options = ringwork_server::server::trial_options(Placement::Here);
    options.quorum.n_val = 1;
    let node = Node::builder(options).service::<Chat>(ChatConfig::default()).start().await.unwrap();
    let calls = node.service::<Chat>().unwrap();
    send(&calls, 1000).await;

    INDEXES.set(indexes);
    let source = Slow { delay: READ_FOR + GATHER, cpu_time: READ_CPU_TIME_MIN };
    let mut follower = Follower::new(source, calls, Arc::new(Indexes::new(None)), mpsc::channel(1).1);
    for _ in 0..100 {
        follower.round().await.unwrap();
        if let Some((&partition, _)) = follower.reading.iter().find(|(_, after)| after.is_some()) {
            return (node, follower, partition);
        }
    }
    panic!("no round has ended in the middle of a vnode");
}

/// The follower reads the definitions only if the metadata has changed.
fn want(follower: &mut Follower<Slow>, indexes: &'static [&'static str]) {
    INDEXES.set(indexes);
    follower.latest = Definitions::of::<Slow>(follower.core.metadata.current(), follower.core.copies());
}

async fn read_all(follower: &mut Follower<Slow>) {
    for _ in 0..100 {
        follower.round().await.unwrap();
        if follower.reading.is_empty() {
            break;
        }
    }
}

/// Runs rounds until everything is read, and returns the number of documents in `all`.
async fn finish(node: Node, mut follower: Follower<Slow>) -> u64 {
    read_all(&mut follower).await;
    node.stop(Duration::from_secs(5)).await.unwrap();
    follower.indexes.all()[&version("all", DEFAULT_XML)].index.size().0
}

#[actix_rt::test]
async fn an_index_that_is_created_while_another_is_built_gets_all_documents() {
    let (node, mut follower, _) = interrupted(&["other"]).await;
    want(&mut follower, &["other", "all"]);
    assert_eq!(finish(node, follower).await, MESSAGES);
}

#[actix_rt::test]
async fn a_vnode_is_read_from_the_start_if_its_feed_is_replaced() {
    let (node, mut follower, partition) = interrupted(&["all"]).await;
    follower.calls.feed(partition).end();
    follower.feeds.remove(&partition);
    send(&follower.calls, 1).await;
    assert_eq!(finish(node, follower).await, 2 * MESSAGES);
}

#[actix_rt::test]
async fn a_vnode_that_was_unavailable_for_a_round_is_read_again() {
    let (node, mut follower, partition) = interrupted(&["all"]).await;
    read_all(&mut follower).await;

    // The steps of a round in which the vnode does not answer. Its feed keeps its id.
    follower.feeds.remove(&partition);
    follower.withdraw(node.core().ring.load().size()).unwrap();
    follower.commit().unwrap();
    assert_eq!(finish(node, follower).await, MESSAGES);
}

#[actix_rt::test]
async fn waiting_for_the_processor_does_not_end_the_reading() {
    let (node, mut follower, partition) = interrupted(&["all"]).await;
    follower.reading = BTreeMap::from([(partition, None)]);
    follower.source.delay = READ_FOR + GATHER;

    let size = node.core().ring.load().size();
    follower.read_missing(size).await.unwrap();
    assert!(follower.source.delay.is_zero() && follower.reading.is_empty());
    assert_eq!(finish(node, follower).await, MESSAGES);
}

#[tokio::test(start_paused = true)]
async fn reading_that_only_waits_ends_too() {
    let is_over = time_for_reading(Clock::system());
    tokio::time::advance(READ_FOR_MAX - GATHER).await;
    assert!(!is_over());
    tokio::time::advance(2 * GATHER).await;
    assert!(is_over());
}

#[actix_rt::test]
async fn no_work_is_left_after_the_last_index_is_deleted() {
    let (node, mut follower, partition) = interrupted(&["all"]).await;
    follower.changed.insert(partition);
    want(&mut follower, &[]);
    follower.round().await.unwrap();
    assert!(follower.changed.is_empty() && follower.reading.is_empty(), "the follower would never wait");
    node.stop(Duration::from_secs(5)).await.unwrap();
}

#[actix_rt::test]
async fn an_index_waits_for_a_round_after_its_node_was_seen_as_down() {
    let (node, mut follower, _) = interrupted(&["all"]).await;
    read_all(&mut follower).await;
    let view = node.core().ring.load_full();
    let epoch = view.completeness_epoch() + 1;
    assert!(follower.indexes.is_of(epoch - 1) && !follower.indexes.is_of(epoch));

    // Hints have arrived, and the node is complete again before the follower has looked.
    send(&follower.calls, 1).await;
    let later = RingView::new(node.core().id, view.state().clone(), &BTreeMap::new(), BTreeSet::new());
    node.core().ring.store(Arc::new(later.after_doubts(epoch)));
    follower.round().await.unwrap();
    assert!(follower.indexes.is_of(epoch));
    assert_eq!(finish(node, follower).await, 2 * MESSAGES);
}
