//! A group that an archive follows, and one that is a standby.

use super::{Bench, SECOND, room};
use crate::call::wire::protocol::Peeked;
use crate::error::EntityError;
use crate::group::leader::mode::Restore;
use crate::group::leader::{archive, standby};
use crate::store::archive::Reader;
use crate::store::rows::ARCHIVE;
use ringwork_core::wire::blob::Blob;

#[test]
fn one_archive_follows_a_group_and_learns_of_its_changes() {
    let mut bench = Bench::new();
    archive::begin_archive(&mut bench.group, "first".to_owned()).unwrap();
    assert!(archive::begin_archive(&mut bench.group, "second".to_owned()).is_err());

    let reader = Reader { cut: bench.group.now_ms() + 1000, ..bench.group.mode.rows.reader.clone().unwrap() };
    assert!(archive::peek(&mut bench.group, reader.clone()) == Ok(Peeked::Gap), "the group lacks that cut");
    bench.group.put_own_row(ARCHIVE, Some(reader.clone())).unwrap();

    let follows = |has_changed| Ok(Peeked::Follows { has_changed, is_closed: false });
    assert!(archive::peek(&mut bench.group, reader.clone()) == follows(false));
    bench.host.pass(SECOND);
    bench.put(room("ann").state(), b"cats");
    assert!(archive::peek(&mut bench.group, reader) == follows(true));
}

#[test]
fn an_archive_that_has_missed_a_restore_learns_of_a_gap() {
    let mut bench = Bench::new();
    archive::begin_archive(&mut bench.group, "first".to_owned()).unwrap();
    let reader = bench.group.mode.rows.reader.clone().unwrap();

    archive::interrupt_archive(&mut bench.group).unwrap();
    assert!(archive::peek(&mut bench.group, reader.clone()) == Ok(Peeked::Gap));
    assert!(archive::begin_archive(&mut bench.group, "second".to_owned()).is_err());

    archive::begin_archive(&mut bench.group, "first".to_owned()).unwrap();
    assert!(matches!(archive::peek(&mut bench.group, reader), Ok(Peeked::Follows { .. })));
}

#[test]
fn only_the_latest_command_writes_to_a_standby() {
    let mut bench = Bench::new();
    bench.group.mode.rows.restore = Some(Restore { backup: "site".to_owned(), is_finished: false });
    bench.put(room("ann").state(), b"cats");
    let [earlier, latest] = [(); 2].map(|()| standby::claim(&mut bench.group, "site", None).unwrap().turn);
    let rows = vec![(Blob(room("ann").state()), None), (Blob(room("bob").state()), Some("dogs".into()))];

    let refused = standby::begin_batch(&mut bench.group, "site", earlier, rows.clone());
    assert_eq!(refused, Err(EntityError::Conflict));
    assert!(bench.has(&room("ann").state()));

    let written = standby::begin_batch(&mut bench.group, "site", latest, rows).unwrap();
    assert_eq!(written, [(Blob(room("bob").state()), "dogs".into())]);
    assert!(!bench.has(&room("ann").state()));
}
