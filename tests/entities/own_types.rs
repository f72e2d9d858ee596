//! A program's own types as keys and terms, also across deploys, and the usual methods of collections.

use crate::logs::parcels;
use crate::nodes::LEDGER;
use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::Command;

/// One release of a desk, with its own definition of the status.
macro_rules! release {
    ($module:ident, $($variants:tt)*) => {
        mod $module {
            use super::*;

            #[derive(Serialize, Deserialize, Ordered)]
            pub(super) enum Status { $($variants)* }

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Desk {
                counts: Map<(String, Status), u32>,
            }

            #[ringwork::entity("desks")]
            impl Desk {
                fn count(&mut self, status: Status) -> u32 {
                    let mut count = self.counts.entry(("ann".to_owned(), status)).or_default();
                    *count += 1;
                    *count
                }

                #[index]
                fn statuses(&self) -> Vec<Status> {
                    self.counts.keys().map(|(_, status)| status).collect()
                }
            }
        }
    };
}

release!(first, Open, Paid, Closed);
release!(longer, Open, Paid, Closed, Refunded);
release!(swapped, Paid, Open, Closed);
release!(inserted, Open, Held, Paid, Closed);
release!(
    renamed,
    Open,
    #[ordered(formerly = "Paid")]
    Settled
);
release!(numbered, Closed = 3, Paid = 2, Open = 1);

fn desk_with_one_paid() -> KeyTest<first::Desk> {
    let mut desk = KeyTest::<first::Desk>::new("a");
    assert_eq!(desk.call().count(first::Status::Paid), Ok(1));
    desk
}

fn is_refused(reply: Result<u32, EntityError>) -> bool {
    reply.is_err_and(|error| error.to_string().contains("add variants at the end"))
}

#[test]
fn variants_that_have_moved_are_refused_and_nothing_is_lost() {
    let mut desk = desk_with_one_paid().deploy::<swapped::Desk>();
    assert!(is_refused(desk.call().count(swapped::Status::Open)));
    let mut desk = desk.deploy::<inserted::Desk>();
    assert!(is_refused(desk.call().count(inserted::Status::Held)));

    assert_eq!(desk.deploy::<first::Desk>().call().count(first::Status::Paid), Ok(2));
}

#[test]
fn variants_can_be_added_renamed_and_numbered() {
    let mut desk = desk_with_one_paid().deploy::<renamed::Desk>();
    assert_eq!(desk.call().count(renamed::Status::Settled), Ok(2));
    let mut desk = desk.deploy::<numbered::Desk>();
    assert_eq!(desk.call().count(numbered::Status::Paid), Ok(3));
    let mut desk = desk.deploy::<longer::Desk>();
    assert_eq!(desk.call().count(longer::Status::Closed), Ok(1));

    // A rollback works for as long as the map has not used the new variant.
    let mut desk = desk.deploy::<first::Desk>();
    assert_eq!(desk.call().count(first::Status::Paid), Ok(4));
    let mut desk = desk.deploy::<longer::Desk>();
    assert_eq!(desk.call().count(longer::Status::Refunded), Ok(1));
    assert!(is_refused(desk.deploy::<first::Desk>().call().count(first::Status::Paid)));
}

#[test]
fn an_index_is_built_again_after_its_variants_have_moved() {
    let definition = ringwork::generated::internal::Index::define::<first::Status>("1 0", "Status");
    assert_ne!(ringwork::generated::internal::Index::define::<swapped::Status>("1 0", "Status"), definition);
    assert_eq!(ringwork::generated::internal::Index::define::<numbered::Status>("1 0", "Status"), definition);
}

#[derive(Default, Serialize, Deserialize)]
struct Tally {
    counts: Map<String, u32>,
    lines: Log<u32>,
}

/// Does the same to a `Map` and to a `BTreeMap`, and returns what it has seen.
macro_rules! change {
    ($map:expr, $choice:expr, $key:expr) => {
        match $choice % 9 {
            0 => format!("{:?}", $map.pop_first()),
            1 => format!("{:?}", $map.pop_last()),
            2 => format!(
                "{:?}",
                $map.retain(|_, count| {
                    *count += 1;
                    *count != 4
                })
            ),
            3 => format!("{:?}", $map.get_mut(&$key).map(|mut count| *count += 2)),
            4 => format!("{:?}", ($map.first_key_value(), $map.last_key_value())),
            5 => format!("{:?}", Vec::from_iter($map.values().rev())),
            6 => format!("{:?}", Vec::from_iter(&$map)),
            _ => format!("{}", *$map.entry($key).and_modify(|count| *count += 1).or_insert(1)),
        }
    };
}

#[ringwork::entity("tallies")]
impl Tally {
    fn change(&mut self, choice: u64, key: String) -> String {
        change!(self.counts, choice, key)
    }

    fn move_to_lines(&mut self) -> (Option<u32>, Option<u32>, Vec<u32>) {
        for (_, count) in std::mem::take(&mut self.counts) {
            self.lines.push(count);
        }
        if let Some(mut first) = self.lines.get_mut(0) {
            *first += 100;
        }
        (self.lines.first(), self.lines.last(), self.lines.values().collect())
    }

    fn panic_while_changing(&mut self) {
        let mut count = self.counts.entry("lost".to_owned()).or_default();
        *count += 1;
        panic!("as asked");
    }
}

#[test]
#[allow(unused_mut)] // only the guard of a `Map` needs it
fn a_map_behaves_like_that_of_the_standard_library() {
    let mut tally = KeyTest::<Tally>::new("a");
    let mut model = BTreeMap::<String, u32>::new();
    assert!(tally.call().panic_while_changing().is_err());

    for number in (0..600_u64).map(|number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) {
        let key = (number / 9 % 12).to_string();
        assert_eq!(tally.call().change(number, key.clone()), Ok(change!(model, number, key)));
    }

    tally.call().change(8, "last".to_owned()).unwrap();
    let mut lines = Vec::from_iter(model.into_values().chain([1]));
    lines[0] += 100;
    assert_eq!(tally.call().move_to_lines(), Ok((lines.first().copied(), lines.last().copied(), lines)));
}

#[derive(Clone, Serialize, Deserialize, Ordered)]
struct UserId(String);

#[derive(Default, Serialize, Deserialize)]
struct TypedTally {
    counts: Map<UserId, u32>,
    lines: Log<u32>,
}

#[ringwork::entity("tallies")]
impl TypedTally {
    fn get(&self, user: UserId) -> Option<u32> {
        self.counts.get(&user)
    }
}

#[derive(Serialize, Deserialize, Ordered)]
struct BookId(String);

#[derive(Default, Serialize, Deserialize)]
struct Holds(Map<(UserId, BookId), ()>);

#[ringwork::entity("holds")]
impl Holds {
    fn hold(&mut self) {
        self.0.insert((UserId("ann".to_owned()), BookId("emma".to_owned())), ());
    }
}

#[derive(Default, Serialize, Deserialize)]
struct SwappedHolds(Map<(BookId, UserId), ()>);

#[ringwork::entity("holds")]
impl SwappedHolds {
    fn count(&self) -> u32 {
        self.0.len() as u32
    }
}

#[test]
fn newtypes_that_have_swapped_places_in_a_tuple_are_refused() {
    let mut holds = KeyTest::<Holds>::new("a");
    holds.call().hold().unwrap();
    assert!(is_refused(holds.deploy::<SwappedHolds>().call().count()));
}

#[derive(Default, Serialize, Deserialize)]
struct Board(Map<(Reverse<first::Status>, [u8; 2]), ()>);

#[ringwork::entity("boards")]
impl Board {
    fn pin(&mut self, status: first::Status, id: [u8; 2]) -> Vec<[u8; 2]> {
        self.0.insert((Reverse(status), id), ());
        self.0.keys().map(|(_, id)| id).collect()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct UprightBoard(Map<(first::Status, [u8; 2]), ()>);

#[ringwork::entity("boards")]
impl UprightBoard {
    fn count(&self) -> u32 {
        self.0.len() as u32
    }
}

#[derive(Default, Serialize, Deserialize)]
struct SwappedBoard(Map<(Reverse<swapped::Status>, [u8; 2]), ()>);

#[ringwork::entity("boards")]
impl SwappedBoard {
    fn count(&self) -> u32 {
        self.0.len() as u32
    }
}

#[test]
fn a_part_of_a_key_can_sort_backwards_and_a_deploy_cannot_change_that() {
    let mut board = KeyTest::<Board>::new("a");
    board.call().pin(first::Status::Open, [0, 0]).unwrap();
    board.call().pin(first::Status::Paid, [2, 0]).unwrap();
    assert_eq!(board.call().pin(first::Status::Paid, [1, 9]), Ok(vec![[1, 9], [2, 0], [0, 0]]));

    let mut board = board.deploy::<UprightBoard>();
    assert!(is_refused(board.call().count()));
    assert!(is_refused(board.deploy::<SwappedBoard>().call().count()));
}

#[derive(Default, Serialize, Deserialize)]
struct ListedTally {
    counts: Vec<(String, u32)>,
}

#[ringwork::entity("tallies")]
impl ListedTally {
    fn add(&mut self, key: String) {
        self.counts.push((key, 1));
    }
}

#[test]
fn equal_keys_are_not_merged_silently() {
    let mut tally = KeyTest::<ListedTally>::new("a");
    (0..2).for_each(|_| tally.call().add("ann".to_owned()).unwrap());
    let error = tally.deploy::<Tally>().call().change(4, String::new()).unwrap_err();
    assert!(error.to_string().contains("twice"), "{error}");
}

#[test]
fn a_newtype_reads_the_keys_of_its_inner_type() {
    let mut tally = KeyTest::<Tally>::new("a");
    tally.call().change(8, "ann".to_owned()).unwrap();
    assert_eq!(tally.deploy::<TypedTally>().call().get(UserId("ann".to_owned())), Ok(Some(1)));
}

#[test]
fn a_state_with_tuples_as_keys_is_set_exported_and_imported() {
    let directory = tempfile::tempdir().unwrap();
    let node = parcels(directory.path()).attempt().unwrap();
    let file = directory.path().join("file").display().to_string();
    let run = |line: &str| {
        let mut command = Command::new(LEDGER);
        command.args(line.split(' ')).args(["--node", &node.url()]).env("LEDGER_VERSION", "parcel");
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    let state = json!({
        "stamps": 1, "is_signed": false, "shelves": { r#"["north", 7]"#: 2 }, "scanners": [[10, 0, 0, 1]]
    });
    std::fs::write(&file, state.to_string()).unwrap();
    run(&format!("entities set parcels p @{file} --yes"));

    let line = run("export");
    assert_eq!(serde_json::from_str::<Value>(&line).unwrap()["state"], state);

    run("entities delete parcels p --yes");
    std::fs::write(&file, &line).unwrap();
    run(&format!("import {file}"));
    assert_eq!(run("export"), line);
}
