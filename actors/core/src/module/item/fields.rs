//! An item as it is sent and stored: its fields by name, each with the rule by which it is joined. Fields with their
//! default value are left out. So an item can gain and lose fields while programs of both kinds run: one that does not
//! know a field keeps it and joins it by its rule.

use super::field::{Field, Rule};
use super::order::Ordered;
use crate::wire::WireError;
use crate::wire::blob::Blob;
use serde::{Deserialize, Serialize};

/// The encoded fields of an item, sorted by name.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Fields(Vec<EncodedField>);

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct EncodedField {
    name: Blob,
    rule: u8,
    value: Blob,
}

impl Fields {
    /// Adds a field, unless it has its default value.
    pub fn put<F: Field>(&mut self, name: &'static str, field: &F) -> Result<(), WireError> {
        if *field != F::default() {
            self.insert(EncodedField {
                name: Blob(bytes::Bytes::from_static(name.as_bytes())),
                rule: F::RULE.number(),
                value: field.encode()?.into(),
            });
        }
        Ok(())
    }

    /// Adds a part of the item's key.
    pub fn put_key<K: Ordered>(&mut self, name: &'static str, key: &K) {
        self.put_bytes(name, key.ordered().into());
    }

    pub(super) fn put_bytes(&mut self, name: &'static str, value: Blob) {
        let name = Blob(bytes::Bytes::from_static(name.as_bytes()));
        self.insert(EncodedField { name, rule: Rule::LARGEST.number(), value });
    }

    pub(super) fn bytes_of(&self, name: &str) -> Option<&Blob> {
        self.0.iter().find(|field| *field.name == *name.as_bytes()).map(|field| &field.value)
    }

    pub(super) fn take_bytes(&mut self, name: &str) -> Option<Blob> {
        self.take_encoded(name).map(|field| field.value)
    }

    fn insert(&mut self, field: EncodedField) {
        let place = self.0.partition_point(|other| other.name < field.name);
        self.0.insert(place, field);
    }

    fn take_encoded(&mut self, name: &str) -> Option<EncodedField> {
        let place = self.0.iter().position(|field| *field.name == *name.as_bytes())?;
        Some(self.0.remove(place))
    }

    /// Takes a field out; its default value if it is not there.
    pub fn take<F: Field>(&mut self, name: &str) -> Result<F, WireError> {
        let Some(field) = self.take_encoded(name) else { return Ok(F::default()) };
        if field.rule != F::RULE.number() {
            let why = format!(
                "the field `{name}` was written with a type that is joined in another way: give the new one another \
                 name"
            );
            return Err(WireError::Body(why));
        }
        F::decode(&field.value).map_err(|error| WireError::Body(format!("the field `{name}`: {error}")))
    }

    /// Takes a part of the item's key out.
    pub fn take_key<K: Ordered>(&mut self, name: &str) -> Result<K, WireError> {
        let field = self.take_encoded(name);
        let key = field.and_then(|field| {
            let mut bytes: &[u8] = &field.value;
            K::take(&mut bytes).filter(|_| bytes.is_empty())
        });
        key.ok_or_else(|| WireError::Body(format!("an item has no `{name}`, which is a part of its key")))
    }

    /// Whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Their size, without what the encoding adds.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|field| field.name.len() + field.value.len()).sum()
    }

    /// Those of its fields that `other` does not have with the same value.
    pub(super) fn without(mut self, other: &Self) -> Self {
        self.0.retain(|field| !other.0.contains(field));
        self
    }

    /// The fields of both; those that both have are joined by their rules.
    pub fn joined(mut self, other: Self) -> Self {
        for field in other.0 {
            match self.0.iter_mut().find(|ours| ours.name == field.name) {
                None => self.insert(field),
                Some(ours) if ours.rule == field.rule => {
                    ours.value = Rule::of_number(field.rule).join(&ours.value, &field.value);
                }
                Some(ours) if ours.rule < field.rule => *ours = field,
                Some(_) => {}
            }
        }
        self
    }
}
