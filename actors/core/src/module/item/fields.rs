//! An item as it is sent and stored: its fields by name, each with the rule by which it is joined. Fields with their
//! default value are left out. So an item can gain and lose fields while programs of both kinds run: one that does not
//! know a field keeps it and joins it by its rule.

use super::field::{Field, Rule};
use super::layout::{self, Layout};
use super::order::Ordered;
use crate::wire::WireError;
use crate::wire::blob::Blob;
use crate::wire::codec;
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

/// Has the layouts of the other fields. Earlier releases keep it, like any field that they do not know.
pub(super) const LAYOUTS_FIELD: &str = "\0layouts";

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

    /// Encodes the layouts of an item's fields, as a map by their names.
    #[doc(hidden)]
    pub fn encode_layouts(layouts: &[(&str, Layout)]) -> Vec<u8> {
        let mut entries = Vec::from_iter(layouts.iter().map(|(name, layout)| (name, layout.text())));
        entries.sort_unstable();

        // Texts can always be encoded.
        codec::encode(&entries).unwrap_or_default()
    }

    /// The layout of a part of the item's key.
    #[doc(hidden)]
    pub fn key_layout<K: Ordered>() -> Layout {
        Layout::ordered::<K>()
    }

    pub(super) fn put_layouts(&mut self, layouts: Option<&'static [u8]>) {
        let Some(layouts) = layouts else { return };
        let [name, value] = [LAYOUTS_FIELD.as_bytes(), layouts].map(|it| Blob(bytes::Bytes::from_static(it)));
        self.insert(EncodedField { name, rule: Rule::LARGEST.for_each().number(), value });
    }

    /// Refuses fields that were written with types whose bytes mean something else than those of `present`.
    pub(super) fn check_layouts(&self, present: Option<&[u8]>) -> Result<(), WireError> {
        let Some((stored, present)) = self.bytes_of(LAYOUTS_FIELD).zip(present) else { return Ok(()) };
        if **stored == *present {
            return Ok(());
        }

        let present: std::collections::BTreeMap<String, String> = codec::decode(present)?;
        for (name, stored) in codec::decode::<Vec<(String, String)>>(stored)? {
            let changed = present.get(&name).filter(|present| **present != stored);
            if let Some(how) = changed.and_then(|present| layout::conflict(&stored, present)) {
                let advice = "keep its type, or give the new field another name";
                return Err(WireError::Body(format!("the field `{name}` {how}: {advice}")));
            }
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
