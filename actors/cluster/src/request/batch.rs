//! Many calls at once. Calls for different keys overlap, so they share messages between nodes and commits. Calls for
//! one key keep their order.

use super::Service;
use futures_util::future::OptionFuture;
use futures_util::{FutureExt, StreamExt, stream};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{Mutant, planted};
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The calls of one batch that are under way at a time. More would not make messages or commits cheaper.
const IN_FLIGHT_MAX: usize = 128;

/// Makes each call wait until the previous one with the same key has ended or was dropped.
#[doc(hidden)]
pub fn in_key_order<K: Ord, F: Future>(
    calls: impl IntoIterator<Item = (K, F)>,
) -> impl Iterator<Item = impl Future<Output = F::Output>> {
    let mut last_of_key = BTreeMap::new();
    calls.into_iter().map(move |(key, call)| {
        let (running, ended) = oneshot::channel::<()>();
        let previous =
            OptionFuture::from(last_of_key.insert(key, ended).filter(|_| !planted(Mutant::OverlapSameKey)));
        previous.then(|_| call.inspect(|_| drop(running)))
    })
}

impl<V: Vnode> Service<V> {
    /// Runs many calls, each given with its key, and returns their outcomes in the same order. Calls for different keys
    /// overlap, which costs less than one after the other. A call begins when the previous one for its key has ended.
    ///
    /// A batch is no transaction: each call succeeds or fails by itself.
    pub async fn batch<K: Ord, F: Future>(&self, calls: impl IntoIterator<Item = (K, F)>) -> Vec<F::Output> {
        let in_flight_max = (self.0.node.limits.vnode_in_flight_max / 4).clamp(1, IN_FLIGHT_MAX);
        stream::iter(in_key_order(calls)).buffered(in_flight_max).collect().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::cell::RefCell;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn only_calls_for_one_key_wait() {
        let ended = RefCell::new(Vec::new());
        let call = async |number, takes_ms| {
            tokio::time::sleep(Duration::from_millis(takes_ms)).await;
            ended.borrow_mut().push(number);
            number
        };

        let calls =
            [('a', call(0, 30)), ('b', call(1, 10)), ('a', call(2, 1)), ('c', call(3, 5)), ('a', call(4, 0))];
        assert_eq!(join_all(in_key_order(calls)).await, [0, 1, 2, 3, 4]);
        assert_eq!(ended.into_inner(), [3, 1, 0, 2, 4]);
    }
}
