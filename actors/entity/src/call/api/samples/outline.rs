//! What the samples of a type show together.

use super::Sample;
use super::fields::{names, path_below, visit_structs};
use crate::call::api::state::tree::parse;
use ringwork_core::internal::value::sampler::INTEGERS;
use rmpv::Value;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Outline {
    paths: BTreeSet<String>,
    /// The first sample of each integer, by its path and its positions in the tuples on the way.
    integers: BTreeMap<(String, Vec<usize>), u64>,
    /// The paths of the fields that are an `Option`, and of those that are a map.
    options: BTreeSet<String>,
    maps: BTreeSet<String>,
    /// The texts in the first field of each struct. Several of them can be the tags of an enum.
    tags: BTreeMap<String, BTreeSet<String>>,
    /// The places of each struct, by the names of its fields. `None` stands for the arguments of a write.
    places: BTreeMap<Vec<String>, BTreeSet<Option<String>>>,
}

pub(crate) fn outer_path(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(outer, _)| outer)
}

impl Outline {
    pub(crate) fn of(samples: &[Sample]) -> Self {
        let mut outline = Self::default();
        for tree in samples.iter().filter_map(|sample| parse(&sample.encoded)) {
            outline.add_integers(&tree, "", &[]);
            visit_structs(&tree, "", &[], &mut |path, _, fields| outline.add_struct(path, fields));
        }
        outline
    }

    fn add_struct(&mut self, path: &str, fields: &[(Value, Value)]) {
        for (name, value) in fields {
            self.options.extend(value.is_nil().then(|| path_below(path, name)));
            self.paths.insert(path_below(path, name));
        }
        if path.is_empty() {
            return;
        }

        let Some((_, first)) = fields.first() else {
            self.maps.insert(path.to_owned());
            return;
        };
        let tag = first.as_str().filter(|tag| !tag.is_empty());
        self.tags.entry(path.to_owned()).or_default().extend(tag.map(str::to_owned));
        self.places.entry(names(fields)).or_default().insert(Some(path.to_owned()));
    }

    fn add_integers(&mut self, value: &Value, path: &str, positions: &[usize]) {
        match value {
            Value::Map(fields) => fields
                .iter()
                .for_each(|(name, value)| self.add_integers(value, &path_below(path, name), positions)),
            Value::Array(elements) => {
                for (position, element) in elements.iter().enumerate() {
                    self.add_integers(element, path, &[positions, &[position]].concat());
                }
            }
            _ => {
                if let Some(number) = value.as_i64() {
                    self.integers
                        .entry((path.to_owned(), positions.to_vec()))
                        .or_insert(number.unsigned_abs());
                }
            }
        }
    }

    /// Notes the structs that a write gets as arguments, because it can store one in place of another.
    pub(crate) fn add_arguments(&mut self, samples: &[Sample]) {
        for names in Self::of(samples).places.into_keys() {
            self.places.entry(names).or_default().insert(None);
        }
    }

    pub(crate) fn has(&self, path: &str) -> bool {
        self.paths.contains(path)
    }

    /// Whether the program may move the struct at this path, or replace it as a whole.
    pub(super) fn can_move(&self, path: &str, fields: &[(Value, Value)]) -> bool {
        let is_variant = self.tags.get(path).is_some_and(|tags| tags.len() > 1);
        let has_other_places = self.places.get(&names(fields)).is_some_and(|places| places.len() > 1);
        let is_held = self.options.contains(path) || self.maps.contains(outer_path(path));
        !path.is_empty() && (is_variant || has_other_places || is_held)
    }

    /// The paths of the integers that have fewer bits in the other outline.
    pub(crate) fn narrowed_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let is_narrowed = |(place, own): &(&(String, Vec<usize>), &u64)| {
            let other = other.integers.get(*place);
            other.is_some_and(|other| other < *own && INTEGERS.contains(other) && INTEGERS.contains(own))
        };
        self.integers.iter().filter(move |it| is_narrowed(it)).map(|((path, _), _)| path.as_str())
    }
}
