//! Keys of maps and terms of indexes, as bytes that sort as their values do.

use ringwork_core::module::item::order::Ordered;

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

/// A short hash that tells encodings apart, since the bytes do not. It is stored, and the compiler's name of a type may
/// change. So only these words in that name count.
pub(crate) fn encoding_of<T>() -> u64 {
    fn of_name(name: &str) -> u64 {
        let words =
            name.split(|letter: char| !letter.is_ascii_alphanumeric()).filter_map(|word| match word {
                "u8" | "u16" | "u32" | "u64" | "u128" | "usize" => Some("unsigned"),
                "i8" | "i16" | "i32" | "i64" | "i128" | "isize" | "f32" | "f64" | "bool" => Some(word),
                "String" | "Vec" | "Option" | "Duration" | "SystemTime" => Some(word),
                _ => None,
            });
        words.fold(0, |seed, word| xxhash_rust::xxh3::xxh3_64_with_seed(word.as_bytes(), seed)) % 1_000_000
    }
    of_name(std::any::type_name::<T>())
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
