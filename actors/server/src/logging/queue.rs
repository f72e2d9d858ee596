//! The bounded queue of lines for the writer thread. Adding a line never blocks: if the queue is full, the line is
//! dropped and a count is queued in its place.

use ringwork_platform::locks::locked;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

/// Maximum number of queued lines.
const LINES_MAX: usize = 16_384;
/// Maximum total size of queued lines.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// An entry for the writer thread.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// A line, including its newline.
    Line(Vec<u8>),
    /// The number of lines dropped at this position.
    Dropped(u64),
    /// A request to reopen the log file.
    Reopen,
}

/// The queue between logging threads and the writer thread.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    arrived: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    entries: VecDeque<Entry>,
    lines: usize,
    bytes: usize,
    /// Set from when the queue fills until it is half empty. Without this hysteresis, each written line would admit one
    /// new line, each with its own count of dropped lines.
    full: bool,
    /// Whether the writer thread is busy with an entry or with its own summaries.
    writing: bool,
    is_closed: bool,
}

impl Queue {
    /// Queues a line. Returns false if it was dropped.
    pub(super) fn offer(&self, line: Vec<u8>) -> bool {
        let mut state = locked(&self.state);
        if state.is_closed {
            return false;
        }

        let share = if state.full { 2 } else { 1 };
        state.full = state.lines >= LINES_MAX / share || state.bytes + line.len() > BYTES_MAX / share;
        let fits = !state.full;
        if fits {
            state.lines += 1;
            state.bytes += line.len();
            state.entries.push_back(Entry::Line(line));
        } else if let Some(Entry::Dropped(count)) = state.entries.back_mut() {
            *count += 1;
        } else {
            state.entries.push_back(Entry::Dropped(1));
        }
        drop(state);
        self.arrived.notify_one();
        fits
    }

    /// Takes no more lines. Those that are queued are still written.
    pub(super) fn close(&self) {
        locked(&self.state).is_closed = true;
    }

    /// Requests that the log file be reopened before any queued line is written.
    pub(super) fn reopen(&self) {
        let mut state = locked(&self.state);
        if state.entries.front() != Some(&Entry::Reopen) {
            state.entries.push_front(Entry::Reopen);
        }
        drop(state);
        self.arrived.notify_one();
    }

    /// Waits for the next entry. Returns `None` after the timeout `within`. A call also signals that the previous entry
    /// has been written.
    pub(super) fn next(&self, within: Option<Duration>) -> Option<Entry> {
        let mut state = locked(&self.state);
        state.writing = false;
        if state.entries.is_empty() {
            self.written.notify_all();
            let is_empty = |state: &mut State| state.entries.is_empty();
            state = match within {
                Some(within) => {
                    let waited = self.arrived.wait_timeout_while(state, within, is_empty);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.arrived.wait_while(state, is_empty).unwrap_or_else(PoisonError::into_inner),
            };
        }
        state.writing = true;
        let entry = state.entries.pop_front();
        if let Some(Entry::Line(line)) = &entry {
            state.lines -= 1;
            state.bytes -= line.len();
        }
        entry
    }

    /// Waits until all queued lines are written. Returns false after the timeout `within`.
    pub(super) fn wait_until_written(&self, within: Duration) -> bool {
        let unwritten = |state: &mut State| state.writing || !state.entries.is_empty();
        let waited = self.written.wait_timeout_while(locked(&self.state), within, unwritten);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(queue: &Queue) -> Vec<Entry> {
        std::iter::from_fn(|| queue.next(Some(Duration::ZERO))).collect()
    }

    #[test]
    fn a_full_queue_drops_counts_in_place_and_takes_lines_again_when_half_of_it_is_empty() {
        let queue = Queue::default();
        let offered = (0..LINES_MAX + 7).filter(|_| queue.offer(b"a\n".to_vec())).count();
        assert_eq!(offered, LINES_MAX);
        for _ in 0..LINES_MAX / 2 {
            assert!(!queue.offer(b"b\n".to_vec()));
            assert_eq!(queue.next(None), Some(Entry::Line(b"a\n".to_vec())));
        }
        assert!(!queue.offer(b"b\n".to_vec()));
        queue.next(None);
        assert!(queue.offer(b"c\n".to_vec()));
        let rest = drain(&queue);
        let dropped = 7 + LINES_MAX as u64 / 2 + 1;
        assert_eq!(rest[rest.len() - 2..], [Entry::Dropped(dropped), Entry::Line(b"c\n".to_vec())]);
        assert_eq!(rest.len(), LINES_MAX / 2 + 1);
    }

    #[test]
    fn bytes_are_bounded_too_and_a_line_that_never_fits_does_not_keep_others_out() {
        let queue = Queue::default();
        assert!(!queue.offer(vec![b'x'; BYTES_MAX + 1]));
        assert!(queue.offer(b"a\n".to_vec()));
        let taken = (0..100).filter(|_| queue.offer(vec![b'x'; BYTES_MAX / 10 + 1])).count();
        assert_eq!(taken, 9);
        drain(&queue);
        assert!(queue.offer(b"a\n".to_vec()));
    }

    #[test]
    fn waiting_ends_when_all_is_written_or_times_out() {
        let queue = Queue::default();
        assert!(queue.wait_until_written(Duration::ZERO), "nothing was left");
        queue.offer(b"a\n".to_vec());
        assert!(!queue.wait_until_written(Duration::ZERO), "it is not taken");
        queue.next(None);
        assert!(!queue.wait_until_written(Duration::ZERO), "it is taken, and not written");
        std::thread::scope(|scope| {
            scope.spawn(|| queue.next(None));
            assert!(queue.wait_until_written(Duration::from_secs(60)), "more is asked for");
            queue.offer(b"b\n".to_vec());
        });
    }

    #[test]
    fn a_closed_queue_keeps_its_lines_and_takes_no_more() {
        let queue = Queue::default();
        queue.offer(b"a\n".to_vec());
        queue.close();
        assert!(!queue.offer(b"b\n".to_vec()));
        assert_eq!(drain(&queue), [Entry::Line(b"a\n".to_vec())]);
    }

    #[test]
    fn reopen_requests_are_coalesced_and_precede_queued_lines() {
        let queue = Queue::default();
        queue.offer(b"a\n".to_vec());
        (0..1000).for_each(|_| queue.reopen());
        assert_eq!(drain(&queue), [Entry::Reopen, Entry::Line(b"a\n".to_vec())]);
    }
}
