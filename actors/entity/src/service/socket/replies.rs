//! Holds the reply of a write back until the socket's watches of that key have sent a value that includes the write.
//! The next call of the key runs meanwhile, so one read can serve several writes.

use crate::call::routing::topic::Subscriber;
use crate::store::rows::Address;
use futures_util::future::join_all;
use ringwork_http::front::Problem;
use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// A change makes a watch read by itself, but a call may have changed nothing. After this time a read is requested.
const NOTICED_WITHIN: Duration = Duration::from_millis(20);

pub(super) struct Reply {
    pub(super) id: u64,
    pub(super) result: Result<Vec<u8>, Problem>,
    /// When this node has learnt of the write; `None` if the call has written nothing.
    pub(super) written_at: Option<Moment>,
}

impl Reply {
    pub(super) fn bytes(&self) -> usize {
        self.result.as_ref().map_or_else(|problem| problem.to_json().to_string().len(), Vec::len)
    }
}

/// The replies of each key in their order. A key is listed while its first reply waits for watches.
#[derive(Default)]
pub(super) struct HeldReplies {
    by_key: BTreeMap<Address, VecDeque<Reply>>,
    pub(super) bytes: usize,
}

impl HeldReplies {
    pub(super) fn has(&self, address: &Address) -> bool {
        self.by_key.contains_key(address)
    }

    pub(super) fn push(&mut self, address: &Address, reply: Reply) {
        self.bytes += reply.bytes();
        self.by_key.entry(address.clone()).or_default().push_back(reply);
    }

    pub(super) fn take(&mut self, address: &Address) -> VecDeque<Reply> {
        let replies = self.by_key.remove(address).unwrap_or_default();
        self.bytes -= replies.iter().map(Reply::bytes).sum::<usize>();
        if self.by_key.is_empty() {
            self.by_key = BTreeMap::new(); // an emptied map would keep its memory
        }
        replies
    }
}

/// Each read has a deadline, and a client that takes nothing is disconnected, so this ends.
pub(super) async fn until_watches_have(written_at: Moment, watches: Vec<Arc<Subscriber>>) {
    let delivered = || join_all(watches.iter().map(|watch| watch.until_delivered(written_at)));
    if tokio::time::timeout(NOTICED_WITHIN, delivered()).await.is_err() {
        watches.iter().for_each(|watch| watch.read_after(written_at));
        delivered().await;
    }
}
