//! The requests of one connection that wait for replies, with their deadlines and callbacks. This module makes sure
//! that each callback is called once, and that late replies are dropped. It does not know sockets.

use super::error::LinkError;
use super::handler::Incoming;
use ringwork_platform::time::Moment;

/// Called with the result of a request.
pub(super) type Callback = Box<dyn FnOnce(Result<Incoming, LinkError>) + Send>;

struct PendingRequest {
    id: u64,
    deadline: Moment,
    callback: Callback,
}

/// A table in which an id consists of an index (low half) and a count (high half). So a request is found without a
/// search, and is never confused with an earlier one at the same index.
pub(super) struct Pending {
    places: Vec<Option<PendingRequest>>,
    free: Vec<u32>,
    count: u32,
    /// No deadline is earlier than this.
    earliest: Moment,
    max: usize,
}

impl Pending {
    /// An empty table for at most `max` requests.
    pub(super) fn new(max: usize) -> Self {
        let max = max.min(u32::MAX as usize);
        Self { places: Vec::new(), free: Vec::new(), count: 0, earliest: Moment::MAX, max }
    }

    /// Number of requests that wait.
    pub(super) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }

    /// The id for the next request; `None` if the table is full. Never 0.
    pub(super) fn next_id(&self) -> Option<u64> {
        let place = match self.free.last() {
            Some(place) => *place,
            None if self.places.len() < self.max => self.places.len() as u32,
            None => return None,
        };
        Some(u64::from(self.count.wrapping_add(1).max(1)) << 32 | u64::from(place))
    }

    /// Adds a request under the id that [`Self::next_id`] has just returned.
    pub(super) fn insert(&mut self, id: u64, deadline: Moment, callback: Callback) {
        debug_assert!(self.next_id() == Some(id), "the id is not the next one");
        self.count = (id >> 32) as u32;
        self.earliest = self.earliest.min(deadline);
        let waiting = Some(PendingRequest { id, deadline, callback });
        match self.free.pop() {
            Some(place) => {
                if let Some(at) = self.places.get_mut(place as usize) {
                    debug_assert!(at.is_none(), "a free slot holds a request");
                    *at = waiting;
                }
            }
            None => self.places.push(waiting),
        }
    }

    /// Removes a request; `None` if it is no longer in the table, or never was.
    pub(super) fn take(&mut self, id: u64) -> Option<Callback> {
        let place = id as u32;
        let at = self.places.get_mut(place as usize)?;
        if at.as_ref()?.id != id {
            return None;
        }
        let waiting = at.take()?;
        self.free.push(place);
        Some(waiting.callback)
    }

    /// Removes all requests whose deadline has passed.
    pub(super) fn expired(&mut self, now: Moment) -> Vec<Callback> {
        let mut expired = Vec::new();
        if now < self.earliest {
            return expired;
        }
        self.earliest = Moment::MAX;
        for (place, at) in self.places.iter_mut().enumerate() {
            match at {
                Some(waiting) if waiting.deadline <= now => {
                    expired.extend(at.take().map(|waiting| waiting.callback));
                    self.free.push(place as u32);
                }
                Some(waiting) => self.earliest = self.earliest.min(waiting.deadline),
                None => {}
            }
        }
        expired
    }

    /// Removes all requests.
    pub(super) fn drain(&mut self) -> Vec<Callback> {
        self.free.clear();
        self.earliest = Moment::MAX;
        self.places.drain(..).flatten().map(|waiting| waiting.callback).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    fn nobody() -> Callback {
        Box::new(|_| ())
    }

    #[test]
    fn a_full_table_gives_no_id_and_a_late_reply_meets_nobody() {
        let mut pending = Pending::new(2);
        let first = pending.next_id().unwrap();
        pending.insert(first, Duration::from_secs(1), nobody());
        let second = pending.next_id().unwrap();
        pending.insert(second, Duration::from_secs(2), nobody());
        assert_eq!(pending.next_id(), None);
        assert!(pending.expired(Duration::from_millis(999)).is_empty());
        assert_eq!(pending.expired(Duration::from_secs(1)).len(), 1);
        assert!(pending.take(first).is_none(), "it came too late");
        let third = pending.next_id().unwrap();
        assert_eq!(third as u32, first as u32, "the same place");
        pending.insert(third, Duration::from_secs(9), nobody());
        assert!(pending.take(first).is_none() && pending.take(third).is_some());
        assert_eq!((pending.len(), pending.drain().len(), pending.len()), (1, 1, 0));
    }

    proptest! {
        /// Compares the table with a map: ids are unique, each callback is called once, and a request expires only
        /// after its deadline.
        #[test]
        fn it_is_a_map_with_deadlines(steps in prop::collection::vec((0u8..4, 0u64..40), 0..200)) {
            let mut pending = Pending::new(16);
            let mut model: BTreeMap<u64, Duration> = BTreeMap::new();
            let notified = Arc::new(Mutex::new(Vec::new()));
            let mut now = Duration::ZERO;
            let mut expected = Vec::new();
            for (step, number) in steps {
                match step {
                    0 | 1 => match pending.next_id() {
                        Some(id) => {
                            let deadline = now + Duration::from_millis(number + 1);
                            let notified = notified.clone();
                            pending.insert(id, deadline, Box::new(move |_| notified.lock().unwrap().push(id)));
                            prop_assert!(model.insert(id, deadline).is_none());
                        }
                        None => prop_assert_eq!(model.len(), 16),
                    },
                    2 => {
                        let id = model.keys().nth(number as usize % model.len().max(1)).copied().unwrap_or(7);
                        let taken = pending.take(id);
                        prop_assert_eq!(taken.is_some(), model.remove(&id).is_some());
                    }
                    _ => {
                        now += Duration::from_millis(number);
                        for callback in pending.expired(now) {
                            callback(Err(LinkError::Deadline));
                        }
                        let gone: Vec<u64> = model.iter().filter(|(_, d)| **d <= now).map(|(id, _)| *id).collect();
                        model.retain(|_, deadline| *deadline > now);
                        expected.extend(gone);
                    }
                }
                prop_assert_eq!(pending.len(), model.len());
            }
            let mut notified = notified.lock().unwrap().clone();
            notified.sort_unstable();
            expected.sort_unstable();
            prop_assert_eq!(notified, expected);
        }
    }
}
