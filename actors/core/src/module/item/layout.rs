//! Describes types whose encodings do not describe themselves, so that a changed type is noticed.
//!
//! The fields of items must keep their bytes, because replicas join and compare them. So each record has the layouts
//! of its fields beside them, and a program whose types would read those bytes differently refuses the record.

mod tracing;

use super::order::Ordered;
use super::order::shape::{Shape, skip};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// What a type has at each place within it. For `Latest<(u64, String)>` the text has the lines
/// `=Latest`, `v=struct`, `v0.=unsigned` and `v1.=String`.
///
/// Two layouts conflict only at a place that both know. So an enum can gain variants at its end.
#[derive(Default)]
pub struct Layout {
    /// A kind, which the names of fields or variants may follow after spaces. `+2` says that two are aliases.
    places: BTreeMap<String, String>,
}

impl Layout {
    /// The layout of a type that is only known by this word.
    pub(crate) fn named(kind: &str) -> Self {
        Self { places: BTreeMap::from([(String::new(), kind.to_owned())]) }
    }

    /// The layout of a type in its [`Ordered`] encoding.
    pub fn ordered<T: Ordered>() -> Self {
        if T::SHAPE.has_names() { Self::of_shape(&T::SHAPE) } else { Self::named(&ordered_type::<T>()) }
    }

    fn of_shape(shape: &Shape) -> Self {
        let with_names = |kind: &str, parts: &[(&str, Shape)]| {
            let words = std::iter::once(kind).chain(parts.iter().map(|(name, _)| *name));
            Vec::from_iter(words).join(" ")
        };
        let kind = match *shape {
            Shape::Plain(name, skip) => plain_type(name(), skip),
            Shape::Library(name, _) => name.to_owned(),
            Shape::Option(_) => "Option".to_owned(),
            Shape::Reverse(_) => "Reverse".to_owned(),
            Shape::Derived(_, only) | Shape::Tuple([only]) => return Self::of_shape(only),
            Shape::Tuple(fields) => {
                // A name that is there twice would seem to have moved.
                let names = Vec::from_iter(fields.iter().map(Shape::derived_name));
                let word = |(number, name): (usize, &Option<&str>)| match name {
                    Some(name) if !names[..number].contains(&Some(name)) => format!(" {name}"),
                    _ => format!(" {number}"),
                };
                format!("tuple-{}{}", fields.len(), String::from_iter(names.iter().enumerate().map(word)))
            }
            Shape::Struct(fields) => with_names(&format!("struct-{}", fields.len()), fields),
            Shape::Enum(variants) => with_names("enum", variants),
        };

        let mut layout = Self::named(&kind);
        for (number, part) in shape.parts().enumerate() {
            let places = Self::of_shape(part).places.into_iter();
            layout.places.extend(places.map(|(place, kind)| (format!("{number}.{place}"), kind)));
        }
        layout
    }

    /// The layout of a type in the compact encoding.
    pub(crate) fn compact<T: DeserializeOwned>() -> Self {
        Self { places: tracing::places_of(|tracer| T::deserialize(tracer).is_ok()) }
    }

    /// Whether a value with the other layout is at any place within this one.
    pub(crate) fn contains(&self, part: &Self) -> bool {
        let is_at = |outer: &String| {
            part.places.iter().all(|(inner, kind)| self.places.get(&format!("{outer}{inner}")) == Some(kind))
        };
        self.places.keys().any(is_at)
    }

    /// Adds the layout of a part, under a letter.
    pub(crate) fn with(mut self, letter: char, part: Self) -> Self {
        self.places.extend(part.places.into_iter().map(|(place, kind)| (format!("{letter}{place}"), kind)));
        self
    }

    /// Replicas keep the greater text. A line break sorts below a space, so that is the one with more variants.
    pub(crate) fn text(&self) -> String {
        Vec::from_iter(self.places.iter().map(|(place, kind)| format!("{place}={kind}"))).join("\n")
    }
}

/// Says how the texts of two layouts conflict, if they do.
pub(crate) fn conflict(stored: &str, present: &str) -> Option<String> {
    fn places(text: &str) -> impl Iterator<Item = (&str, &str)> {
        text.lines().filter_map(|entry| entry.split_once('='))
    }

    let present = BTreeMap::from_iter(places(present));
    places(stored).find_map(|(place, before)| {
        let now = *present.get(place)?;
        (!is_compatible(before, now)).then(|| format!("was stored with `{before}`, and has `{now}` now"))
    })
}

/// Names are not encoded. So a field or a variant can be renamed, but it cannot move.
fn is_compatible(before: &str, now: &str) -> bool {
    fn words_and_aliases(kind: &str) -> (Vec<&str>, isize) {
        let counted =
            kind.rsplit_once(" +").and_then(|(words, aliases)| Some((words, aliases.parse().ok()?)));
        let (words, aliases) = counted.unwrap_or((kind, 0));
        (words.split(' ').collect(), aliases)
    }

    let (before, aliases_before) = words_and_aliases(before);
    let (now, aliases_now) = words_and_aliases(now);
    let places = before
        .iter()
        .enumerate()
        .skip(1)
        .filter_map(|(at, name)| Some((at as isize, now.iter().rposition(|it| it == name)? as isize)));

    // serde lists aliases among the names, so a new one shifts those behind it.
    let added = aliases_now - aliases_before;
    let is_in_place = |(before, now): (isize, isize)| (added.min(0)..=added.max(0)).contains(&(now - before));
    before.first() == now.first() && places.clone().all(is_in_place) && places.map(|(_, now)| now).is_sorted()
}

const UNSIGNED: [&str; 6] = ["u8", "u16", "u32", "u64", "u128", "usize"];
/// The other types for which this crate implements [`Ordered`].
const BUILT_IN: &str = "i8 i16 i32 i64 i128 isize f32 f64 bool String Vec Option Duration SystemTime \
                        HybridTime ReplicaId NodeId Stamp Dot CallId";

/// The names in the text of a type, without their modules.
pub fn words_of(type_text: &str) -> impl Iterator<Item = &str> {
    let paths = type_text.split(|letter: char| !(letter.is_alphanumeric() || "_:".contains(letter)));
    paths.filter_map(|path| path.rsplit(':').next()).filter(|word| !word.is_empty())
}

/// Whether an author has implemented [`Ordered`] for this type or for a part of it.
pub fn has_own_order(type_text: &str) -> bool {
    words_of(type_text)
        .any(|word| !UNSIGNED.contains(&word) && !BUILT_IN.split(' ').any(|known| known == word))
}

/// A word that tells [`Ordered`] encodings apart, such as `String,i64`. It does not depend on the names of types.
pub fn ordered_type<T: Ordered>() -> String {
    whole_type(&T::SHAPE, skip::<T>)
}

fn whole_type(shape: &Shape, skip: fn(&mut &[u8]) -> bool) -> String {
    let mut text = String::new();
    if shape.has_names() {
        shape.describe(&mut std::iter::empty(), &mut text);
        return text;
    }

    shape.visit_type_names(&mut |name| text.extend([name, " "]));
    plain_type(&text, skip)
}

/// The same for a type that is only known by its Rust name.
pub(super) fn plain_type(type_text: &str, skip: fn(&mut &[u8]) -> bool) -> String {
    if !has_own_order(type_text) {
        let words = words_of(type_text).map(|word| if UNSIGNED.contains(&word) { "unsigned" } else { word });
        return Vec::from_iter(words).join(",");
    }

    // The name of an author's type says nothing about its bytes, but how many of them it takes does.
    let taken_of = |byte| {
        let mut rest = &[byte; 256][..];
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| skip(&mut rest)));
        ended.map_or(0, |_| 256 - rest.len())
    };
    format!("own-order-{}-{}", taken_of(0), taken_of(1))
}

#[cfg(test)]
#[allow(dead_code)] // the types are only described
mod tests {
    use super::*;
    use serde::Deserialize;

    fn conflicts<Old: DeserializeOwned, New: DeserializeOwned>() -> bool {
        conflict(&Layout::compact::<Old>().text(), &Layout::compact::<New>().text()).is_some()
    }

    #[derive(Deserialize)]
    enum Tree<T> {
        Branch(Box<Self>, Vec<Self>),
        Leaf { weight: T },
    }

    #[derive(Deserialize)]
    enum Grown {
        #[serde(alias = "Branch")]
        Twig(Box<Self>, Vec<Self>),
        Leaf {
            #[serde(alias = "weight")]
            mass: u64,
        },
        Fruit,
    }

    #[derive(Deserialize)]
    struct Chain<T> {
        next: Option<Box<Self>>,
        others: Vec<Self>,
        number: T,
    }

    #[test]
    fn changes_that_keep_the_bytes_do_not_conflict() {
        assert!(!conflicts::<Tree<u32>, Grown>());
        assert!(!conflicts::<Grown, Tree<u32>>());
    }

    #[test]
    fn a_change_is_found_behind_recursion_and_in_later_variants() {
        assert!(conflicts::<Tree<u64>, Tree<i64>>());
        assert!(conflicts::<(Tree<u8>, u64), (Tree<u8>, i64)>());
        assert!(conflicts::<Chain<u64>, Chain<i64>>());
        assert!(conflicts::<Result<(), Result<(), u64>>, Result<(), Result<(), i64>>>());
        assert!(conflicts::<(std::num::NonZeroU8, u8), (std::num::NonZeroU8, u16)>());
    }

    #[test]
    fn a_change_is_found_in_a_wide_or_deep_type() {
        type Twice<T> = Result<(), Result<(), T>>;
        type Deep<T> = Twice<Twice<Twice<Twice<Twice<((((T,),),),)>>>>>;

        assert!(conflicts::<([[u8; 32]; 8], u64), ([[u8; 32]; 8], i64)>());
        assert!(conflicts::<Deep<u64>, Deep<i64>>());
    }

    fn conflicts_in_order<Old: Ordered, New: Ordered>() -> bool {
        conflict(&Layout::ordered::<Old>().text(), &Layout::ordered::<New>().text()).is_some()
    }

    #[test]
    fn a_derived_order_can_gain_variants_at_its_end_only() {
        #[derive(Ordered)]
        enum Old {
            New,
            Paid(u32),
        }
        #[derive(Ordered)]
        enum Longer {
            New,
            Paid(u64),
            Sent,
        }
        #[derive(Ordered)]
        enum Swapped {
            Paid(u32),
            New,
        }
        #[derive(Ordered)]
        struct Name(String);

        let old = Layout::ordered::<(Old, String)>().text();
        assert_eq!(conflict(&old, &Layout::ordered::<(Longer, Name)>().text()), None);
        assert!(conflict(&old, &Layout::ordered::<(Swapped, String)>().text()).is_some());
        assert!(conflicts_in_order::<(Name, String), (String, Name)>());
        assert!(!conflicts_in_order::<(Name, Name), (Name, Name)>());
        assert_eq!(ordered_type::<Option<Name>>(), "Option,String");
    }

    #[test]
    fn the_stored_texts_stay() {
        let layout = Layout::named("Latest").with('v', Layout::compact::<(u64, String)>());
        assert_eq!(layout.text(), "=Latest\nv=struct\nv0.=unsigned\nv1.=String");
        assert_eq!(ordered_type::<(u32, Option<String>)>(), "unsigned,Option,String");
    }

    #[test]
    fn a_change_is_found_behind_a_date() {
        fn date<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
            Some(String::deserialize(from)?)
                .filter(|text| text.ends_with('Z'))
                .ok_or_else(|| serde::de::Error::custom("no date"))
        }
        #[derive(Deserialize)]
        struct Payment<T>(#[serde(deserialize_with = "date")] String, T);

        assert!(conflicts::<Payment<u64>, Payment<i64>>());
    }
}
