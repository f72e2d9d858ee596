//! The table of which work may run in which state of a group.

use super::*;

#[derive(Default)]
struct Group {
    mode: Mode,
    is_queue_full: bool,
    is_disk_full: bool,
}

impl Capacity for Group {
    fn is_queue_full(&self) -> bool {
        self.is_queue_full
    }

    fn lack_of_space(&self) -> Option<String> {
        self.is_disk_full.then(|| "the disk of n1".to_owned())
    }
}

impl Group {
    fn check(&self, work: Work) -> Result<(), Obstacle> {
        self.mode.check(work, self)
    }
}

const RUNS: bool = true;
const WAITS: bool = false;

#[rustfmt::skip]
const TABLE: [(Work, [bool; 4]); 10] = [
    //                    closed backup queue  disk
    (Work::Request,      [RUNS,  RUNS,  WAITS, RUNS]),
    (Work::Call,         [WAITS, RUNS,  RUNS,  RUNS]),
    (Work::Message,      [WAITS, WAITS, RUNS,  RUNS]),
    (Work::Write,        [WAITS, RUNS,  RUNS,  WAITS]),
    (Work::Delete,       [WAITS, RUNS,  RUNS,  RUNS]),
    (Work::Job,          [WAITS, RUNS,  WAITS, RUNS]),
    (Work::JobResult,    [RUNS,  WAITS, RUNS,  RUNS]),
    (Work::WorkflowTurn, [WAITS, WAITS, WAITS, RUNS]),
    (Work::WorkflowStep, [WAITS, WAITS, WAITS, WAITS]),
    (Work::IndexBuild,   [WAITS, RUNS,  RUNS,  WAITS]),
];

fn column_of(obstacle: Obstacle) -> usize {
    match obstacle {
        Obstacle::Closed(_) => 0,
        Obstacle::Backup => 1,
        Obstacle::QueueFull => 2,
        Obstacle::DiskFull(_) => 3,
    }
}

#[test]
fn each_combination_of_obstacles_stops_the_work_of_the_table() {
    for combination in 0..16 {
        let has = |column: usize| combination & (1 << column) != 0;
        let mut group = Group { is_queue_full: has(2), is_disk_full: has(3), ..Group::default() };
        group.mode.rows.closed_ms = has(0).then_some(1);
        if has(1) {
            group.mode.hold(7, Moment::ZERO);
        }

        for (work, row) in TABLE {
            let expected = (0..4).find(|column| has(*column) && !row[*column]);
            assert_eq!(group.check(work).err().map(column_of), expected, "{work:?} with {combination:04b}");
        }
    }
}

#[test]
fn a_closed_group_says_why() {
    let says = |group: &Group, words| {
        EntityError::from(group.check(Work::Call).unwrap_err()).to_string().contains(words)
    };
    let restore = |is_finished| Some(Restore { backup: "monday".to_owned(), is_finished });
    let mut group = Group::default();

    group.mode.rows.restore = restore(false);
    assert!(says(&group, "being restored"));

    group.mode.rows.standby = Some(Standby::default());
    assert!(says(&group, "is a standby"));

    // A standby keeps its row after the failover.
    group.mode.rows.restore = restore(true);
    assert_eq!(group.check(Work::Call), Ok(()));

    group.mode.rows.closed_ms = Some(1000);
    assert!(says(&group, "may have moved"));
    assert!(group.mode.has_just_closed(999 + CALLS_WAIT_MS));
    assert!(!group.mode.has_just_closed(1000 + CALLS_WAIT_MS));
}

#[test]
fn a_repeated_hold_still_expires() {
    let mut group = Group::default();
    group.mode.hold(7, Moment::ZERO);
    group.mode.hold(7, HOLD_WITHIN / 2);

    group.mode.release_expired_holds(HOLD_WITHIN / 2);
    assert_eq!(group.check(Work::Message), Err(Obstacle::Backup));

    group.mode.release_expired_holds(HOLD_WITHIN);
    assert_eq!(group.check(Work::Message), Ok(()));
    assert!(!group.mode.release_hold(7), "its snapshot would be inconsistent");
}
