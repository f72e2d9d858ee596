//! Sending a large object whole, because a replica lacks some of its parts. All updates that overtake a new part need
//! that at once. So they take turns, and one resend counts for all that were done before it began.

use super::{KvFailure, ObjectName};
use ringwork_core::routing::preflist::PreflistEntry;
use ringwork_core::routing::quorum::QuorumOptions;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

/// The replica that has done an update, and the quorum that must confirm it.
pub(super) type Route = (PreflistEntry, QuorumOptions);

/// The objects that a node resends at present.
pub(super) struct Resends<R = Route>(Mutex<BTreeMap<Vec<u8>, Weak<Turns<R>>>>);

struct Turns<R> {
    begun: AtomicU64,
    /// The number and the route of the last resend that has succeeded.
    last: tokio::sync::Mutex<Option<(u64, R)>>,
}

impl<R> Default for Resends<R> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<R: PartialEq> Resends<R> {
    /// Runs `resend`, unless another one on the same route begins after this call and succeeds.
    pub(super) async fn run(
        &self,
        name: &ObjectName,
        route: R,
        resend: impl Future<Output = Result<(), KvFailure>>,
    ) -> Result<(), KvFailure> {
        let turns = self.turns_of(name);
        let next_number = turns.begun.load(Ordering::SeqCst);
        let mut last = turns.last.lock().await;
        if last.as_ref().is_some_and(|(number, taken)| *number >= next_number && *taken == route) {
            return Ok(());
        }

        let number = turns.begun.fetch_add(1, Ordering::SeqCst);
        resend.await?;
        *last = Some((number, route));
        Ok(())
    }

    fn turns_of(&self, name: &ObjectName) -> Arc<Turns<R>> {
        let mut all = locked(&self.0);
        all.retain(|_, turns| turns.strong_count() > 0);

        let known = all.get(name.bytes()).and_then(Weak::upgrade);
        let turns = known.unwrap_or_else(|| Arc::new(Turns { begun: AtomicU64::new(0), last: None.into() }));
        all.insert(name.bytes().to_vec(), Arc::downgrade(&turns));
        turns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn a_resend_counts_only_for_earlier_updates() {
        let name = ObjectName::new("default", b"b", b"k").unwrap();
        let (resends, sent) = (Resends::<u8>::default(), Mutex::new(Vec::new()));
        let resend = async |update: usize| {
            sent.lock().unwrap().push(update);
            tokio::task::yield_now().await;
            if update == 1 { Err(KvFailure::Deadline) } else { Ok(()) }
        };

        let routes = [7, 7, 7, 7, 8].into_iter().enumerate();
        futures_util::future::join_all(
            routes.map(|(update, route)| resends.run(&name, route, resend(update))),
        )
        .await;
        assert_eq!(*sent.lock().unwrap(), [0, 1, 2, 4]);
    }
}
