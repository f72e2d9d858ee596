//! Keys of maps and terms of indexes, as bytes that sort as their values do.

use ringwork_core::internal::layout::Shape;
use ringwork_core::module::item::order::Ordered;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A tuple, as its first field and the others.
#[diagnostic::on_unimplemented(message = "`{Self}` is no tuple with a further field to select by")]
pub trait Fields {
    /// The type of the first field.
    type First: Ordered;
    /// A tuple of the others.
    type Rest;
}

macro_rules! fields {
    ($(($($rest:ident),*)),+) => {$(
        impl<A: Ordered, $($rest),*> Fields for (A, $($rest,)*) {
            type First = A;
            type Rest = ($($rest,)*);
        }
    )+};
}

fields!((), (B), (B, C), (B, C, D));

/// The stored digest of the type of a map's keys, since the bytes do not tell encodings apart.
///
/// For each of the first four enums in the type, its upper half says how many variants the map has used. Only those
/// are in the digest. So variants can be added at the end, and an earlier program reads a map that has none of them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyType(pub(crate) u64);

type VariantCounts = [u8; 4];

/// The digests of types without names are below a million.
const HAS_NAMES: u32 = 1 << 31;

impl KeyType {
    /// That of an empty map.
    pub(crate) fn of(shape: &Shape) -> Self {
        Self::with_counts(shape, VariantCounts::default())
    }

    fn with_counts(shape: &Shape, counts: VariantCounts) -> Self {
        if !shape.has_names() {
            return Self::without_names(shape);
        }

        let mut text = String::with_capacity(128);
        shape.describe(&mut counts.into_iter(), &mut text);
        let digest = xxh3_64(text.as_bytes()) as u32 | HAS_NAMES;
        Self(u64::from(u32::from_le_bytes(counts)) << 32 | u64::from(digest))
    }

    /// The compiler's name of a type may change, so only these words in it count.
    fn without_names(shape: &Shape) -> Self {
        let mut digest = 0;
        shape.visit_type_names(&mut |name| {
            let words =
                name.split(|letter: char| !letter.is_ascii_alphanumeric()).filter_map(|word| match word {
                    "u8" | "u16" | "u32" | "u64" | "u128" | "usize" => Some("unsigned"),
                    "i8" | "i16" | "i32" | "i64" | "i128" | "isize" | "f32" | "f64" | "bool" => Some(word),
                    "String" | "Vec" | "Option" | "Duration" | "SystemTime" => Some(word),
                    _ => None,
                });
            digest = words.fold(digest, |seed, word| xxh3_64_with_seed(word.as_bytes(), seed));
        });
        Self(digest % 1_000_000)
    }

    fn counts(self) -> VariantCounts {
        ((self.0 >> 32) as u32).to_le_bytes()
    }

    /// Whether a type with this shape gives the stored keys the meaning that they had.
    pub(crate) fn fits(self, shape: &Shape) -> bool {
        self == Self::with_counts(shape, self.counts())
    }

    /// The digest once the map has this encoded key.
    pub(crate) fn with_key(self, shape: &Shape, mut key: &[u8]) -> Self {
        let mut counts = self.counts();
        if shape.has_names() {
            shape.count_variants(&mut key, &mut counts);
        }
        if counts == self.counts() { self } else { Self::with_counts(shape, counts) }
    }
}

/// Reads a value that takes all of the bytes.
pub(crate) fn whole<T: Ordered>(mut bytes: &[u8]) -> Option<T> {
    T::take(&mut bytes).filter(|_| bytes.is_empty())
}

/// The encoding of a value that is to be stored. One that cannot be read back would fail each scan that meets it, so
/// it fails this call instead.
pub(crate) fn storable<T: Ordered>(value: &T) -> Vec<u8> {
    let bytes = value.ordered();
    assert!(
        whole::<T>(&bytes).is_some(),
        "a value without an order, such as NaN, is no key of a map and no term"
    );
    bytes
}
