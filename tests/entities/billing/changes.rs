//! Each change of a type that docs/new-version.md lists. The old release has the left type of a row. The new release
//! has the right one if the row is chosen, so one program can make any set of these changes.

use ringwork::entities::{Log, Map, Ordered};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::OnceLock;

/// Has the names of the chosen rows, with commas between them.
pub(crate) const VARIABLE: &str = "LEDGER_CHANGES";
/// A test sets it for its own clients.
pub(crate) static CHOSEN: OnceLock<String> = OnceLock::new();

fn is_chosen(row: &str) -> bool {
    CHOSEN.get_or_init(|| std::env::var(VARIABLE).unwrap_or_default()).split(',').any(|name| name == row)
}

trait Row {
    const NAME: &str;
}

#[derive(Serialize)]
#[serde(untagged, bound = "Old: Serialize, New: Serialize")]
enum Either<R, Old, New> {
    Old(Old),
    New(New),
    #[serde(skip)]
    #[allow(dead_code)] // it only carries the row
    Of(PhantomData<R>),
}

impl<'de, R: Row, Old: Deserialize<'de>, New: Deserialize<'de>> Deserialize<'de> for Either<R, Old, New> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        if is_chosen(R::NAME) {
            New::deserialize(source).map(Self::New)
        } else {
            Old::deserialize(source).map(Self::Old)
        }
    }
}

impl<R: Row, Old: Default, New: Default> Default for Either<R, Old, New> {
    fn default() -> Self {
        if is_chosen(R::NAME) { Self::New(New::default()) } else { Self::Old(Old::default()) }
    }
}

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Default, Serialize, Deserialize)] $item)* };
}

types! {
    struct Name { first: String }
    struct WithOption { first: String, last: Option<String> }
    struct WithDefault { first: String, #[serde(default)] last: String }
    struct Full { first: String, last: String }
    struct Reordered { last: String, first: String }
    struct Aliased { first: String, #[serde(alias = "last")] family: Option<String> }
    struct Renamed { first: String, family: Option<String> }
    #[serde(deny_unknown_fields)] struct Strict { first: String }
    struct Skipping { #[serde(default, skip_serializing_if = "String::is_empty")] first: String }
    struct Number(u64);
    struct Phone { #[serde(default, skip_serializing_if = "Option::is_none")] phone: Option<String> }
    struct Mobile { #[serde(default, skip_serializing_if = "Option::is_none")] mobile: Option<String> }
    struct Street { street: String }
    struct Floor { street: String, #[serde(default, skip_serializing_if = "Option::is_none")] floor: Option<u8> }
    struct OptIn { #[serde(default, skip_serializing_if = "std::ops::Not::not")] mail: bool }
    struct OptOut { #[serde(default = "yes")] mail: bool }
    struct Size { bytes: u64 }
    struct LockedSize { bytes: u64, is_locked: Option<bool> }
    #[serde(tag = "by")] enum Sent { #[default] Mail, Post { stamp: u64 } }
    #[serde(tag = "by")] enum Tracked { #[default] Mail, Post { stamp: u64, code: Option<u64> } }
    struct Limits { daily: u64 }
    struct MoreLimits { daily: u64, weekly: Option<u64> }
    struct Note { text: String }
    struct SignedNote { text: String, by: Option<String> }
    struct ShortTerm { #[serde(default = "days::<10>")] days: u64 }
    struct LongTerm { #[serde(default = "days::<20>")] days: u64 }
    struct Flat<T> { id: u64, #[serde(flatten)] inner: T }
    #[serde(tag = "by")] enum Paid<T> { #[default] Cash, Card { fee: Option<T> } }
    #[serde(tag = "by")] enum MorePaid { #[default] Cash, Card { fee: Option<u64> }, Bank }
    #[derive(Ordered)] enum Two { #[default] Open, Paid }
    #[derive(Ordered)] enum Swapped { Paid, #[default] Open }
    enum Three { #[default] Open, Paid, Void }
    enum Five<T> { #[default] None, A(T), B(T), C(T), D(T), E(T) }
    enum Ends<First, Last> { #[default] None, First(First), Last(Last) }
    enum Other { #[default] Open, Paid, #[serde(other)] Unknown }
}

fn yes() -> bool {
    true
}

fn days<const DAYS: u64>() -> u64 {
    DAYS
}

/// It has more than eighty values before those of `T`.
type Wide<T> = Ends<Five<Five<Three>>, T>;

/// Makes a struct for each release, with a field for each row, and a list of the rows with whether each is safe.
macro_rules! table {
    ($rows:ident, $old_struct:ident, $new_struct:ident: $($name:ident: $old:ty => $new:ty, $is_safe:literal;)*) => {
        #[allow(dead_code)] // only the test reads it
        pub(crate) const $rows: &[(&str, bool)] = &[$((stringify!($name), $is_safe)),*];

        $(
            #[allow(non_camel_case_types)]
            struct $name;
            impl Row for $name {
                const NAME: &str = stringify!($name);
            }
        )*

        types! {
            pub(crate) struct $old_struct { $($name: $old),* }
            pub(crate) struct $new_struct { $($name: Either<$name, $old, $new>),* }
        }
    };
}

table! {
    VALUE_ROWS, OldValues, NewValues:
    add_option: Name => WithOption, true;
    add_default: Name => WithDefault, true;
    add_required: Name => Full, false;
    add_to_strict: Strict => WithOption, false;
    remove_argument: WithOption => Name, false;
    remove_late_variant: Wide<Three> => Wide<Two>, false;
    remove_required: Full => Name, false;
    rename_with_alias: WithOption => Aliased, false;
    rename_without_alias: WithOption => Renamed, false;
    reorder_fields: Full => Reordered, true;
    reorder_variants: Two => Swapped, true;
    add_variant: Two => Three, true;
    remove_variant: Three => Two, false;
    absorb_variant: Three => Other, false;
    newtype: u64 => Number, true;
    widen: u32 => u64, true;
    add_sign: u64 => i64, true;
    remove_sign: i64 => u64, false;
    widen_float: f32 => f64, false;
    integer_to_float: u64 => f64, false;
    number_to_string: u64 => String, false;
    string_to_number: String => u64, false;
    to_option: String => Option<String>, true;
    from_option: Option<u64> => u64, false;
    tuple_to_struct: (String, String) => Full, false;
    change_default: ShortTerm => LongTerm, false;
    add_tagged_variant: Paid<u64> => MorePaid, true;
    remove_tagged_variant: MorePaid => Paid<u64>, false;
    retype_in_tagged: Paid<u64> => Paid<f64>, false;
    add_to_flattened: Flat<Name> => Flat<WithOption>, true;
    rename_in_flattened: Flat<WithOption> => Flat<Renamed>, false;
    narrow: u64 => u16, false;
    remove_sign_in_tagged: Paid<i64> => Paid<u64>, false;
    json_to_string: Option<serde_json::Value> => Option<String>, false;
    list_to_set: Vec<u64> => BTreeSet<u64>, false;
}

table! {
    COLLECTION_ROWS, OldCollections, NewCollections:
    widen_map_key: Map<u32, u64> => Map<u64, u64>, true;
    change_map_key: Map<u64, u64> => Map<String, u64>, false;
    add_to_element: Log<Name> => Log<WithOption>, true;
    change_element: Log<u64> => Log<f64>, false;
    remove_option: WithOption => Name, true;
    add_to_nested: Limits => MoreLimits, true;
    add_within_option: Option<Note> => Option<SignedNote>, false;
    add_to_replaced: Name => WithOption, false;
    rename_skipped: Phone => Mobile, false;
    add_skipped_within_option: Option<Street> => Option<Floor>, false;
    change_skipped_default: OptIn => OptOut, false;
    add_within_map: BTreeMap<String, Size> => BTreeMap<String, LockedSize>, false;
    add_within_variant: Sent => Tracked, false;
    add_within_list: Vec<Name> => Vec<WithOption>, false;
    reorder_map_key: Map<Two, u64> => Map<Swapped, u64>, false;
    add_within_inner_list: Map<u64, Vec<Name>> => Map<u64, Vec<WithOption>>, false;
    skip_empty: Name => Skipping, false;
    list_to_pair: Vec<u64> => (u64, u64), false;
    list_to_log: Vec<u64> => Log<u64>, false;
}

impl NewValues {
    /// What the old release has by default. The default of `to_option` would be `None`, which is a new value.
    pub(crate) fn as_before() -> Self {
        Self::deserialize(json!(OldValues::default())).unwrap_or_default()
    }
}

impl OldValues {
    pub(crate) fn as_before() -> Self {
        Self::default()
    }
}

impl OldCollections {
    pub(crate) fn add(&mut self) -> u64 {
        self.add_to_element.push(Name::default());
        self.widen_map_key.insert(self.widen_map_key.len() as u32, 1);
        self.add_to_element.iter().count().min(self.widen_map_key.iter().count()) as u64
    }
}

impl NewCollections {
    /// Returns 0 unless both rows are chosen.
    pub(crate) fn add(&mut self) -> u64 {
        let (Either::New(log), Either::New(map)) = (&mut self.add_to_element, &mut self.widen_map_key) else {
            return 0;
        };
        log.push(WithOption { last: Some("new".to_owned()), ..WithOption::default() });
        map.insert(map.len() as u64, 1);
        log.iter().count().min(map.iter().count()) as u64
    }
}
