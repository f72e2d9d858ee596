//! What the type of an index's terms was before its enums gained variants at their ends.

use ringwork_core::internal::layout::{ALL_VARIANTS, Shape};

/// With several large enums in one term, only the types that lack few variants are within this bound.
const TYPES_MAX: usize = 4096;

/// Adds the number of variants of each enum that is not inside a variant.
fn count_variants(shape: &Shape, counts: &mut Vec<u8>) {
    match *shape {
        Shape::Enum(variants) => counts.push(variants.len().try_into().unwrap_or(ALL_VARIANTS)),
        Shape::Derived(_, inner) | Shape::Option(inner) | Shape::Reverse(inner) => {
            count_variants(inner, counts)
        }
        Shape::Tuple(fields) => fields.iter().for_each(|field| count_variants(field, counts)),
        Shape::Struct(fields) => fields.iter().for_each(|(_, field)| count_variants(field, counts)),
        _ => {}
    }
}

/// The descriptions of this type with fewer variants.
pub(crate) fn with_fewer(shape: &Shape) -> Vec<String> {
    let mut counts = Vec::new();
    count_variants(shape, &mut counts);

    let combinations = |lacking_max: u8| {
        counts.iter().fold(1_usize, |all, count| all.saturating_mul((*count).min(lacking_max + 1).into()))
    };
    let lacking_max = (0..ALL_VARIANTS).rev().find(|most| combinations(*most) <= TYPES_MAX).unwrap_or(0);

    let mut earlier = vec![Vec::new()];
    for count in &counts {
        let choices = count.saturating_sub(lacking_max).max(1)..=*count;
        let longer =
            |begun: &Vec<u8>| Vec::from_iter(choices.clone().map(|last| [&begun[..], &[last]].concat()));
        earlier = earlier.iter().flat_map(longer).collect();
    }
    earlier.retain(|fewer| *fewer != counts);

    let describe = |fewer: Vec<u8>| {
        let mut text = String::new();
        shape.describe(&mut fewer.into_iter(), &mut text);
        text
    };
    earlier.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: Shape = Shape::Tuple(&[]);
    const TWO: Shape = Shape::Enum(&[("Open", UNIT), ("Paid", UNIT)]);
    const THREE: Shape = Shape::Enum(&[("Open", UNIT), ("Paid", UNIT), ("Void", UNIT)]);
    const SWAPPED: Shape = Shape::Enum(&[("Paid", UNIT), ("Open", UNIT), ("Void", UNIT)]);

    fn continues(present: Shape, earlier: Shape) -> bool {
        let mut text = String::new();
        earlier.describe(&mut std::iter::empty(), &mut text);
        with_fewer(&present).contains(&text)
    }

    #[test]
    fn only_variants_at_the_end_may_be_new() {
        assert!(continues(THREE, TWO));
        assert!(continues(
            Shape::Tuple(&[Shape::Option(&THREE), THREE]),
            Shape::Tuple(&[Shape::Option(&TWO), THREE])
        ));
        assert!(!continues(SWAPPED, TWO) && !continues(TWO, THREE) && !continues(THREE, THREE));
    }

    #[test]
    fn many_enums_stay_within_the_bound() {
        assert_eq!(with_fewer(&Shape::Tuple(&[THREE; 10])).len(), 1023);
    }
}
