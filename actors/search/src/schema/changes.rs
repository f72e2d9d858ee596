//! Whether an index that was built with one schema, or by an earlier release, is also right for another one.

use super::{Field, Schema};

impl Schema {
    /// Whether both schemas make the same index of the values of a document's field, including their copies.
    #[doc(hidden)]
    pub fn indexes_alike(&self, other: &Self, name: &str) -> bool {
        let is_alike = |name: &str| match (self.field(name), other.field(name)) {
            (Some(one), Some(other)) => one.is_indexed_as(other),
            (one, other) => one.is_none() && other.is_none(),
        };
        self.copies_of(name).eq(other.copies_of(name))
            && is_alike(name)
            && self.copies_of(name).all(|(to, _)| is_alike(&to))
    }

    /// Whether any field has a type that earlier releases indexed in another way, or not at all.
    #[doc(hidden)]
    pub fn has_newly_supported_fields(&self) -> bool {
        let dynamic = self.dynamic.iter().map(|(_, field)| field);
        self.fields.values().chain(dynamic).any(|field| field.is_newly_supported)
    }

    /// Whether the values of a document's field reach such a field.
    #[doc(hidden)]
    pub fn is_newly_supported(&self, name: &str) -> bool {
        let is_new = |name: &str| self.field(name).is_some_and(|field| field.is_newly_supported);
        is_new(name) || self.copies_of(name).any(|(to, _)| is_new(&to))
    }
}

impl Field {
    /// Everything else about a field matters only to updates, queries and answers.
    fn is_indexed_as(&self, other: &Self) -> bool {
        let [one, other] = [self, other].map(|field| {
            let definition = &field.definition;
            let analysis = field.analyzers.as_ref().map(|analyzers| (&analyzers.index, analyzers.gap));
            (&definition.kind, definition.is_indexed, definition.has_many, field.is_sortable_text, analysis)
        });
        one == other
    }
}
