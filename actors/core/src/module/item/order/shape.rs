//! How an [`Ordered`] type is put together. The encoding has no names, so a deploy that swaps two variants or two
//! fields would read the same bytes as other values. What is stored therefore keeps a digest of the shape.

use super::{Ordered, take_inverted};

/// Takes one value from the front of the bytes, and returns whether there was one.
type Skip = fn(&mut &[u8]) -> bool;

/// The number of variants that stands for all of them.
pub const ALL_VARIANTS: u8 = u8::MAX;

/// The structure of a type in its ordered encoding.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Shape {
    /// A type of the standard library, or one with a hand-written encoding. The function returns its Rust name.
    Plain(fn() -> &'static str, Skip),
    /// A type of another library, under a name that never changes.
    Library(&'static str, Skip),
    /// A type with the derive, and its name. That only counts in a tuple, whose fields have no names of their own.
    Derived(&'static str, &'static Shape),
    /// An `Option`.
    Option(&'static Shape),
    /// A `std::cmp::Reverse`.
    Reverse(&'static Shape),
    /// A tuple, an array, or a struct whose fields have no names.
    Tuple(&'static [Shape]),
    /// The names and shapes of the fields.
    Struct(&'static [(&'static str, Shape)]),
    /// The names and shapes of the variants, in their order.
    Enum(&'static [(&'static str, Shape)]),
}

pub(crate) fn skip<T: Ordered>(from: &mut &[u8]) -> bool {
    T::take(from).is_some()
}

impl Shape {
    pub(crate) fn parts(&self) -> impl Iterator<Item = &'static Self> {
        let (unnamed, named): (&[Self], &[(&str, Self)]) = match *self {
            Self::Plain(..) | Self::Library(..) => (&[], &[]),
            Self::Option(inner) | Self::Reverse(inner) | Self::Derived(_, inner) => {
                (std::slice::from_ref(inner), &[])
            }
            Self::Tuple(fields) => (fields, &[]),
            Self::Struct(parts) | Self::Enum(parts) => (&[], parts),
        };
        unnamed.iter().chain(named.iter().map(|(_, shape)| shape))
    }

    /// The name of a derived type, also within an `Option` or a `Reverse`.
    pub(crate) fn derived_name(&self) -> Option<&'static str> {
        match *self {
            Self::Derived(name, _) => Some(name),
            Self::Option(inner) | Self::Reverse(inner) | Self::Tuple([inner]) => inner.derived_name(),
            _ => None,
        }
    }

    /// Whether it has a struct, an enum, a `Reverse` or a library's type. The others are described as in earlier
    /// releases, and so is a newtype around one of them, unless it is in a tuple.
    pub fn has_names(&self) -> bool {
        match self {
            Self::Library(..) | Self::Reverse(_) | Self::Struct(_) | Self::Enum(_) => true,
            Self::Tuple(fields @ [_, _, ..]) if fields.iter().any(|field| field.derived_name().is_some()) => {
                true
            }
            _ => self.parts().any(Self::has_names),
        }
    }

    /// Visits the Rust names of its options and plain types.
    pub fn visit_type_names(&self, visit: &mut dyn FnMut(&'static str)) {
        match self {
            Self::Plain(name, _) => visit(name()),
            Self::Option(_) => visit("Option"),
            _ => {}
        }
        self.parts().for_each(|part| part.visit_type_names(visit));
    }

    /// The enums that are not inside a variant. Their number does not change when variants are added.
    fn outer_enums(&self) -> usize {
        if let Self::Enum(_) = self { 1 } else { self.parts().map(Self::outer_enums).sum() }
    }

    /// Raises the count of each outer enum, so that it includes the variant of this encoded value.
    pub fn count_variants(&self, encoded: &mut &[u8], counts: &mut [u8]) -> Option<()> {
        match self {
            Self::Plain(_, skip) | Self::Library(_, skip) => skip(encoded).then_some(()),
            Self::Option(inner) if bool::take(encoded)? => inner.count_variants(encoded, counts),
            Self::Option(_) => Some(()),
            Self::Reverse(inner) => take_inverted(encoded, |upright| inner.count_variants(upright, counts)),
            Self::Enum(variants) => {
                let position = usize::take(encoded)?;
                if let Some(count) = counts.first_mut() {
                    *count = u8::try_from(position.saturating_add(1)).unwrap_or(ALL_VARIANTS).max(*count);
                }
                variants.get(position)?.1.count_variants(encoded, &mut [])
            }
            Self::Derived(..) | Self::Tuple(_) | Self::Struct(_) => {
                let mut first = 0;
                for part in self.parts() {
                    part.count_variants(encoded, counts.get_mut(first..).unwrap_or_default())?;
                    first += part.outer_enums();
                }
                Some(())
            }
        }
    }

    /// A text such as `Stage:New()Paid(unsigned,),String,`. Of each outer enum it has as many variants as `counts`
    /// says, and all if they have run out. Its digest is stored, so it must not change.
    pub fn describe(&self, counts: &mut dyn Iterator<Item = u8>, text: &mut String) {
        match *self {
            Self::Plain(name, skip) => *text += &crate::module::item::layout::plain_type(name(), skip),
            Self::Library(name, _) => *text += name,
            Self::Option(inner) => {
                *text += "Option,";
                return inner.describe(counts, text);
            }
            Self::Reverse(inner) => describe_named(&[("Reverse", *inner)], counts, text),
            Self::Derived(_, only) | Self::Tuple([only]) => return only.describe(counts, text),
            Self::Tuple(fields) => {
                for field in fields {
                    text.extend(field.derived_name().into_iter().flat_map(|name| [name, ":"]));
                    field.describe(counts, text);
                }
                return;
            }
            Self::Struct(fields) => describe_named(fields, counts, text),
            Self::Enum(variants) => {
                let count =
                    counts.next().filter(|count| *count != ALL_VARIANTS).map_or(usize::MAX, usize::from);
                describe_named(&variants[..count.min(variants.len())], &mut std::iter::empty(), text);
            }
        }
        text.push(',');
    }
}

fn describe_named(parts: &[(&str, Shape)], counts: &mut dyn Iterator<Item = u8>, text: &mut String) {
    for (name, shape) in parts {
        *text += name;
        text.push('(');
        shape.describe(counts, text);
        text.push(')');
    }
}
