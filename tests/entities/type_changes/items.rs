//! The fields and ids of items, in the records that replicas store and exchange. This needs no node.

use super::Verdicts;
use super::table::{self, AFTER, BEFORE, Outcome, Row, rendered, with_rows};
use ringwork::core::clock::hybrid::{HybridTime, Stamp};
use ringwork::core::module::item::ItemFields;
use ringwork::core::module::item::field::{Latest, Max, Once};
use ringwork::core::module::item::order::Ordered;
use ringwork::core::module::item::record::Record;
use ringwork::core::wire::codec;
use ringwork::prelude::Item;

/// What one side writes for a cell, and how it reads that cell.
struct Side {
    written: Vec<u8>,
    read: fn(&[u8]) -> Outcome,
}

fn any_stamp() -> Stamp {
    <Stamp as Ordered>::take(&mut &[1_u8; 64][..]).unwrap()
}

fn decoded<I: ItemFields>(bytes: &[u8]) -> Result<I, String> {
    let record: Record<I> = codec::decode(bytes).map_err(|error| error.to_string())?;
    Ok(record.at(0).unwrap())
}

/// One changed field makes a whole record unreadable, so each cell has an item of its own.
macro_rules! side {
    ($(#[item($role:ident)])? $kind:ty = $field:expr, $($to_value:tt)*) => {{
        #[derive(Clone, PartialEq, Debug, Item)]
        struct Cell {
            #[item(key)]
            key: String,
            $(#[item($role)])?
            field: $kind,
        }

        let record = Record::new(Cell { key: "cell".to_owned(), field: $field }, HybridTime(0));
        Side {
            written: codec::encode(&record).unwrap(),
            read: |bytes| decoded::<Cell>(bytes).map(|cell| rendered(&cell.field $($to_value)*)),
        }
    }};
}

macro_rules! places {
    ($side:ident [$($row:ident $_row:tt)+] [$($ordered:ident $_ordered:tt)+]) => {
        /// The cells of each place, in the order of their rows.
        fn $side() -> [Vec<Side>; 4] {
            use super::table::$side as types;
            [
                vec![$(side!(Latest<types::$row> = Latest::new(types::$row(), any_stamp()), .value())),+],
                vec![$(side!(Once<types::$row> = Once(types::$row()), .0)),+],
                vec![$(side!(Max<types::$ordered> = Max(types::$ordered()), .0)),+],
                vec![$(side!(#[item(id)] types::$ordered = types::$ordered(),)),+],
            ]
        }
    };
}

with_rows!(places, before);
with_rows!(places, after);

#[test]
fn fields_and_ids_are_the_same_or_fail() {
    let sides = [before(), after()];
    let places: [(&str, Vec<Row>); 4] = [
        ("Latest", table::field_rows()),
        ("Once", table::field_rows()),
        ("Max", table::ordered_rows()),
        ("id", table::ordered_rows()),
    ];

    let mut verdicts = Verdicts::default();
    for (column, (place, rows)) in places.iter().enumerate() {
        for (line, row) in rows.iter().enumerate() {
            for (writer, reader) in [(BEFORE, AFTER), (AFTER, BEFORE)] {
                let own = &sides[writer][column][line];
                assert_eq!((own.read)(&own.written).as_ref(), Ok(&row.samples[writer]));
                verdicts.judge(place, row, writer, (sides[reader][column][line].read)(&own.written));
            }
        }
    }
    verdicts.conclude();
}
