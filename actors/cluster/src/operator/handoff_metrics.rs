//! Metrics of transfers in the Prometheus text format. This module decides names and labels, which dashboards rely on.
//! All combinations of labels are exported from the start, so that rates can be computed from the first transfer on.

use crate::context::handoff_monitor::{Direction, HandoffSnapshot, KIND_WORDS, kind_word};
use ringwork_platform::metrics::Metrics;

/// All metrics of transfers.
pub fn prometheus(progress: &HandoffSnapshot) -> String {
    Metrics::text_of(|metrics| add_metrics(progress, metrics))
}

/// Adds all metrics of transfers.
#[doc(hidden)]
pub fn add_metrics(progress: &HandoffSnapshot, metrics: &mut Metrics) {
    let mut running = metrics.gauge("handoff_running", "Running transfers.");
    for direction in Direction::ALL {
        for kind in KIND_WORDS {
            let lines = progress.running.iter();
            let count =
                lines.filter(|line| line.direction == direction && kind_word(line.kind) == kind).count();
            running.with(&[("direction", direction.word()), ("kind", kind)], count);
        }
    }

    let mut waiting =
        metrics.gauge("handoff_waiting", "Transfers out of this node that are due and do not run.");
    for kind in KIND_WORDS {
        let count = progress.waiting.iter().filter(|line| kind_word(line.kind) == kind).count();
        waiting.with(&[("kind", kind)], count);
    }

    let totals = || {
        let all = progress.totals.iter();
        all.map(|((direction, kind), totals)| ([("direction", direction.word()), ("kind", *kind)], totals))
    };
    let mut ended =
        metrics.counter("handoff_transfers", "Transfers that have ended, by whether everything arrived.");
    for ([direction, kind], totals) in totals() {
        ended.with(&[direction, kind, ("outcome", "completed")], totals.completed);
        ended.with(&[direction, kind, ("outcome", "ended")], totals.ended);
    }
    let mut items = metrics.counter("handoff_items", "Items that were acknowledged in transfers.");
    totals().for_each(|(labels, totals)| items.with(&labels, totals.amount.items));
    let mut bytes = metrics.counter("handoff_bytes", "Bytes of items that were acknowledged in transfers.");
    totals().for_each(|(labels, totals)| bytes.with(&labels, totals.amount.bytes));

    let unreadable: u64 = totals().map(|(_, totals)| totals.unreadable).sum();
    let help = "Items skipped in transfers because they could not be read.";
    metrics.counter("handoff_unreadable", help).set(unreadable);
    metrics.gauge("handoff_paused", "Whether an operator has paused transfers.").set(progress.paused);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::handoff_monitor::{End, HandoffMonitor, HandoffSettings, TransferLine, WaitingLine};
    use ringwork_core::handoff::{Amount, Kind, Progress, SessionId};
    use ringwork_core::ids::{Boot, NodeId, Partition};
    use ringwork_platform::time::Clock;

    #[test]
    fn every_number_is_there_with_its_labels_and_its_type() {
        let monitor = HandoffMonitor::new(HandoffSettings::default(), Clock::system());
        let idle = prometheus(&monitor.snapshot());
        let (partition, peer) = (Partition(1), NodeId([2; 16]));
        let show = |number, kind, bytes| {
            let mut progress = Progress::new(0, Amount::default());
            progress.moved(1, Amount { items: 3, bytes });
            progress.unreadable = 1;
            let session = SessionId { node: peer, boot: Boot(1), number };
            monitor.show(TransferLine {
                session,
                direction: Direction::Out,
                kind,
                partition,
                peer,
                progress,
            });
            session
        };
        let first = show(1, Kind::Hinted, 40);
        show(2, Kind::Ownership, 50);
        monitor.ended(first, Direction::Out, End { completed: true, ..End::default() });
        let kind = Kind::Repair { source: Partition(0) };
        monitor.set_waiting(vec![WaitingLine { kind, partition, peer, why: String::new() }]);
        monitor.set_paused(true);
        let text = prometheus(&monitor.snapshot());
        for line in [
            "ringwork_handoff_running{direction=\"out\",kind=\"ownership\"} 1",
            "ringwork_handoff_running{direction=\"out\",kind=\"hinted\"} 0",
            "ringwork_handoff_running{direction=\"in\",kind=\"ownership\"} 0",
            "ringwork_handoff_waiting{kind=\"repair\"} 1",
            "ringwork_handoff_transfers_total{direction=\"out\",kind=\"hinted\",outcome=\"completed\"} 1",
            "ringwork_handoff_transfers_total{direction=\"out\",kind=\"hinted\",outcome=\"ended\"} 0",
            "ringwork_handoff_items_total{direction=\"out\",kind=\"hinted\"} 3",
            "ringwork_handoff_bytes_total{direction=\"out\",kind=\"ownership\"} 50",
            "ringwork_handoff_unreadable_total 2",
            "ringwork_handoff_paused 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
        let names = |text: &str| -> Vec<String> {
            let samples = text.lines().filter(|line| !line.starts_with('#'));
            samples.filter_map(|line| line.rsplit_once(' ')).map(|(name, _)| name.to_owned()).collect()
        };
        assert_eq!(names(&idle), names(&text), "no series appears late");
        assert_eq!(text.matches("# TYPE").count(), 7);
    }
}
