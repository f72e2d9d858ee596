//! Decides for each event, before it is formatted, whether to write it or only count it ([`super::repeats`]), and
//! formats the summaries. This is transparent to code that logs.

use super::queue::Queue;
use super::repeats::{Line, Repeats, Summary};
use super::style::Style;
use super::targets::is_of_author;
use ringwork_platform::locks::locked;
use ringwork_platform::log_context::SPAN_TARGET;
use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, Filter};

/// Fields that give the reason for a failure. Digits in them vary between occurrences and are ignored when lines are
/// compared; other fields identify the subject.
const REASONS: [&str; 3] = ["error", "reason", "why"];
/// The target of audit lines, which record who made an administrative change.
pub(super) const AUDIT: &str = "ringwork::audit";
/// Maximum number of partitions or partition ranges in a summary.
const PARTITIONS_SHOWN_MAX: usize = 20;

/// Tracks repeated lines from all threads.
pub(super) struct Grouping {
    repeats: Mutex<Repeats<Words>>,
    style: Style,
}

/// The parts of a line that its summary repeats.
struct Words {
    level: Level,
    target: &'static str,
    message: String,
}

/// The tracing layer that suppresses repeated lines.
pub(super) struct GroupingLayer {
    pub(super) grouping: Arc<Grouping>,
    pub(super) queue: Arc<Queue>,
}

impl Grouping {
    pub(super) fn new(style: Style) -> Self {
        Self { repeats: Mutex::new(Repeats::new()), style }
    }

    /// The summaries that are due, as lines.
    pub(super) fn due(&self) -> Vec<Vec<u8>> {
        let due = locked(&self.repeats).due(self.style.clock.moment());
        due.into_iter().map(|summary| self.formatted(summary)).collect()
    }

    /// All pending summaries, as lines.
    pub(super) fn rest(&self) -> Vec<Vec<u8>> {
        let rest = locked(&self.repeats).rest();
        rest.into_iter().map(|summary| self.formatted(summary)).collect()
    }

    /// The time until a summary may be due, or `None` if nothing was logged recently.
    pub(super) fn due_in(&self) -> Option<Duration> {
        locked(&self.repeats).due_in(self.style.clock.moment())
    }

    fn formatted(&self, summary: Summary<Words>) -> Vec<u8> {
        let Summary { words, count, partitions, within } = summary;
        let times = if count == 1 { "once".to_owned() } else { format!("{count} times") };
        let seconds = within.as_secs().max(1);
        let mut message = format!("repeated {times} in {seconds} s: {}", words.message);
        if !partitions.is_empty() {
            let plural = if partitions.len() == 1 { "" } else { "s" };
            let _ = write!(message, " (partition{plural} {})", ranges(&partitions));
        }
        self.style.line(words.level, words.target, &message, Some(("repeated", count)))
    }
}

impl<S: Subscriber> Layer<S> for GroupingLayer {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        self.is_written(event)
    }
}

/// Beside a program's own layers it applies to the node's lines alone. Those have the fields of a call already, so
/// they leave its span out.
impl<S> Filter<S> for GroupingLayer {
    fn enabled(&self, about: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        about.target() != SPAN_TARGET
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        self.is_written(event)
    }
}

impl GroupingLayer {
    fn is_written(&self, event: &Event<'_>) -> bool {
        // Debugging needs every line, and so does an audit. An author's equal lines may be about different keys.
        let about = event.metadata();
        if *about.level() > Level::INFO || about.target() == AUDIT || is_of_author(about.target()) {
            return true;
        }

        // Format before locking: if formatting a value panics, the same thread logs the panic.
        let mut contents = Contents::default();
        event.record(&mut contents);
        let line = Line {
            place: about.name(),
            fingerprint: contents.fingerprint(),
            partition: contents.partition,
            words: Words { level: *about.level(), target: about.target(), message: contents.message },
        };
        let now = self.grouping.style.clock.moment();
        let (summary, is_written) = locked(&self.grouping.repeats).line(line, now);
        if let Some(summary) = summary {
            super::count_dropped(!self.queue.offer(self.grouping.formatted(summary)));
        }
        super::count_repeated(!is_written);
        is_written
    }
}

/// Formats partition numbers, with consecutive ones as a range such as `3-7`.
fn ranges(partitions: &BTreeSet<u64>) -> String {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for number in partitions {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *number => *last = *number,
            _ => ranges.push((*number, *number)),
        }
    }
    let shown = ranges.iter().take(PARTITIONS_SHOWN_MAX).map(|(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    });
    let more = if ranges.len() > PARTITIONS_SHOWN_MAX { " and more" } else { "" };
    shown.collect::<Vec<_>>().join(", ") + more
}

/// The parts of a line that determine whether it repeats another.
#[derive(Default)]
struct Contents {
    sum: DefaultHasher,
    message: String,
    partition: Option<u64>,
    is_of_request: bool,
    path: String,
}

impl Contents {
    fn add(&mut self, name: &str, text: &str) {
        self.sum.write(text.as_bytes());
        // UTF-8 never contains 0xff, so it separates names and values unambiguously.
        self.sum.write_u8(0xff);
        self.sum.write(name.as_bytes());
        self.sum.write_u8(0xff);
    }

    /// Hashes the line. The id and path of a request are excluded, because they differ between requests that fail for
    /// the same reason. The path of a file is the subject of its line, so it is included.
    fn fingerprint(&mut self) -> u64 {
        if !self.is_of_request {
            let path = std::mem::take(&mut self.path);
            self.add("path", &path);
        }
        self.sum.finish()
    }
}

impl Visit for Contents {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = String::new();
        // If formatting fails, use the partial output.
        let _ = write!(text, "{value:?}");
        match field.name() {
            "request" => self.is_of_request = true,
            "path" => self.path = text,
            "partition" if text.parse::<u64>().is_ok() => self.partition = text.parse().ok(),
            "message" => {
                self.add("message", &text);
                self.message = text;
            }
            name if REASONS.contains(&name) => {
                text.retain(|c| !c.is_ascii_digit());
                self.add(name, &text);
            }
            name => self.add(name, &text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logging::queue::Entry;
    use ringwork_platform::time::{Clock, Moment, TimeSource};
    use tracing_subscriber::layer::SubscriberExt;

    /// A clock that stands still.
    struct Still;

    impl TimeSource for Still {
        fn wall_ms(&self) -> u64 {
            0
        }
        fn moment(&self) -> Moment {
            Duration::ZERO
        }
    }

    /// Runs `log` and returns the summaries of the suppressed lines.
    fn summaries(log: impl FnOnce()) -> Vec<String> {
        let grouping = Arc::new(Grouping::new(Style { json: false, clock: Clock::of(Arc::new(Still)) }));
        let queue = Arc::new(Queue::default());
        let layer = GroupingLayer { grouping: grouping.clone(), queue: queue.clone() };
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), log);
        assert_eq!(queue.next(Some(Duration::ZERO)), None::<Entry>);
        let text = |line| String::from_utf8(line).unwrap().trim_end().to_owned();
        grouping.rest().into_iter().map(text).collect()
    }

    #[test]
    fn a_dead_member_costs_a_line_and_a_summary_for_each_kind_of_trouble() {
        let formatted = summaries(|| {
            for number in 0..450u64 {
                let (partition, error) = (number % 64, format!("n2 is silent for {number} ms"));
                tracing::warn!(request = number, path = format!("/k{number}"), status = 504, "not served");
                tracing::warn!(partition, error, "not repaired");
                tracing::debug!("whoever asks for these wants them all");
                tracing::info!(target: "ringwork::audit", "a change");
            }
        });
        assert_eq!(formatted.len(), 2, "{formatted:?}");
        assert!(formatted[0].contains(" WARN repeated 447 times in 1 s: not "), "{formatted:?}");
        assert!(
            formatted.iter().any(|line| line.ends_with("not repaired (partitions 0-63)")),
            "{formatted:?}"
        );
    }

    #[test]
    fn lines_about_different_nodes_or_files_are_all_written() {
        let formatted = summaries(|| {
            for node in ["n1", "n2", "n3"] {
                tracing::warn!(node, "a node is down");
                tracing::warn!(path = node, "a file cannot be read");
                tracing::warn!("{node} is late");
            }
        });
        assert_eq!(formatted, [""; 0]);
    }

    #[test]
    fn partitions_are_listed_as_a_bounded_number_of_ranges() {
        assert_eq!(ranges(&BTreeSet::from([1, 2, 3, 7, 9, 10])), "1-3, 7, 9-10");
        let many = ranges(&(0..1000).map(|number| number * 2).collect());
        assert!(many.starts_with("0, 2, 4, ") && many.ends_with(", 38 and more"), "{many}");
    }
}
