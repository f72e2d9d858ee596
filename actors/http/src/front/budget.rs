//! A memory budget for large responses. A page is built completely before it is sent, and a client that does not read
//! keeps it in memory while connected. So all large responses share one limit.

use actix_web::body::{BodySize, MessageBody};
use actix_web::web::Bytes;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

/// Smaller responses are not counted: one for every possible connection fits in memory.
pub const COUNTED_BYTES_MIN: usize = 16 * 1024;
/// The total budget: about sixty pages of maximum size, or thousands of typical ones.
const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Counts and limits the bytes of large responses in flight.
pub struct AnswerBudget {
    held: AtomicUsize,
    bytes_max: usize,
}

impl Default for AnswerBudget {
    fn default() -> Self {
        Self::at_most(u64::MAX)
    }
}

impl AnswerBudget {
    /// For a node with little memory.
    pub fn at_most(bytes: u64) -> Self {
        Self { held: AtomicUsize::new(0), bytes_max: bytes.min(ANSWER_BYTES_MAX as u64) as usize }
    }

    /// Reserves memory for a response until it is sent or dropped. Returns `None` if the budget is exhausted.
    pub fn hold(self: &Arc<Self>, bytes: impl Into<Bytes>) -> Option<HeldAnswer> {
        let bytes = bytes.into();
        let room = self.reserve(bytes.len())?;
        Some(HeldAnswer { bytes: Some(bytes), _room: room })
    }

    /// Counts a response that must be sent even if the budget is exhausted.
    #[doc(hidden)]
    pub fn hold_anyway(self: &Arc<Self>, bytes: impl Into<Bytes>) -> HeldAnswer {
        let (bytes, mut room) = (bytes.into(), Reserved { counted: 0, budget: self.clone() });
        room.grow(bytes.len());
        HeldAnswer { bytes: Some(bytes), _room: room }
    }

    /// Reserves memory, for example for a body that is about to be read. Returns `None` if the budget is exhausted.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Option<Reserved> {
        let counted = if bytes < COUNTED_BYTES_MIN { 0 } else { bytes };
        let room = Reserved { counted, budget: self.clone() };
        let before = self.held.fetch_add(counted, Ordering::Relaxed);
        // One that is larger than the whole budget passes alone. Otherwise no retry would ever help it.
        (counted == 0 || before == 0 || before + counted <= self.bytes_max).then_some(room)
    }

    /// The number of reserved bytes.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }
}

impl Reserved {
    /// Grows the reservation to `bytes`. Returns false if the budget is exhausted.
    pub fn grow(&mut self, bytes: usize) -> bool {
        let wanted = if bytes < COUNTED_BYTES_MIN { 0 } else { bytes };
        let more = wanted.saturating_sub(self.counted);
        let before = self.budget.held.fetch_add(more, Ordering::Relaxed);
        let is_alone = before == self.counted;
        self.counted += more;
        more == 0 || is_alone || before + more <= self.budget.bytes_max
    }
}

/// A response body with its reservation.
pub struct HeldAnswer {
    bytes: Option<Bytes>,
    _room: Reserved,
}

/// A reservation, released on drop.
pub struct Reserved {
    counted: usize,
    budget: Arc<AnswerBudget>,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.budget.held.fetch_sub(self.counted, Ordering::Relaxed);
    }
}

/// Handed out in pieces, so that the body lives (and is counted) until nearly all of it has been sent.
const PIECE_BYTES: usize = 16 * 1024;

impl MessageBody for HeldAnswer {
    type Error = Infallible;

    fn size(&self) -> BodySize {
        BodySize::Sized(self.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64))
    }

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Infallible>>> {
        let Some(mut rest) = self.bytes.take().filter(|bytes| !bytes.is_empty()) else {
            return Poll::Ready(None);
        };
        let piece = rest.split_to(rest.len().min(PIECE_BYTES));
        self.bytes = Some(rest);
        Poll::Ready(Some(Ok(piece)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_answers_share_a_bound_and_small_ones_are_free() {
        let budget = Arc::new(AnswerBudget::default());
        let large = || vec![0u8; ANSWER_BYTES_MAX / 4 + 1];
        let held: Vec<_> = (0..3).map(|_| budget.hold(large())).collect();
        assert!(held.iter().all(Option::is_some));
        assert!(budget.hold(large()).is_none(), "a refused one takes no room");
        assert_eq!(budget.held(), 3 * large().len());
        assert!(budget.hold(vec![0; COUNTED_BYTES_MIN - 1]).is_some());
        drop(held);
        assert_eq!(budget.held(), 0);
        assert!(budget.hold(large()).is_some());
    }

    #[test]
    fn one_that_exceeds_the_budget_passes_alone() {
        let budget = Arc::new(AnswerBudget::at_most(COUNTED_BYTES_MIN as u64));
        let mut room = budget.reserve(2 * COUNTED_BYTES_MIN).unwrap();
        assert!(room.grow(3 * COUNTED_BYTES_MIN) && budget.reserve(COUNTED_BYTES_MIN).is_none());
    }

    #[test]
    fn a_reservation_grows_and_is_fully_released() {
        let budget = Arc::new(AnswerBudget::default());
        let mut room = budget.reserve(0).unwrap();
        assert!(room.grow(COUNTED_BYTES_MIN - 1));
        assert_eq!(budget.held(), 0);
        for bytes in [COUNTED_BYTES_MIN, 3 * COUNTED_BYTES_MIN, ANSWER_BYTES_MAX, 5] {
            assert!(room.grow(bytes));
            assert_eq!(budget.held(), if bytes == 5 { ANSWER_BYTES_MAX } else { bytes });
        }
        assert!(!budget.reserve(0).unwrap().grow(COUNTED_BYTES_MIN), "there is no more");
        drop(room);
        assert_eq!(budget.held(), 0);
    }
}
