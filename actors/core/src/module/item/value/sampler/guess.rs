//! Finds values of a type with `#[serde(tag)]`, also with `content`, or `#[serde(flatten)]`.
//!
//! serde reads such a value into a buffer before it looks at the type, so the sampler is not told what to answer. It
//! guesses a whole value instead, and changes one part at a time. A refusal is then about the part that changed last.

use super::TEXTS;
use super::refusal::Refusal;
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use std::collections::BTreeSet;

const DEPTH_MAX: usize = 12;
const TUPLE_FIELDS_MAX: usize = 32;

/// A struct or a map in an encoded sample.
pub struct WrittenStruct {
    /// The name of the field that has it.
    pub place: String,
    /// The names of its own fields.
    pub fields: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    Text(usize),
    Number,
    Flag,
    /// Finds out whether this value or its key is of the enum with these variants.
    FlagForEnum(&'static [&'static str]),
    Struct,
    List,
    /// A tag, or a variant without content.
    Name(&'static str),
    /// Its only part has the name of the variant.
    Variant,
}

#[derive(Clone)]
pub(super) struct Part {
    form: Form,
    parts: Vec<(String, Part)>,
}

const FIRST: Part = Part { form: Form::Text(0), parts: Vec::new() };

#[derive(Clone)]
struct Guess {
    whole: Part,
    /// The positions that lead to the part which has changed last.
    newest: Vec<usize>,
    /// Whether it tries a field that the type may not have.
    is_probe: bool,
}

/// The guesses for one place in a type.
pub(super) struct Search {
    current: Guess,
    accepted: Option<Guess>,
    waiting: Vec<Guess>,
    seen_enums: BTreeSet<&'static [&'static str]>,
    /// The fields that were tried, each with the names and tags that lead to its struct.
    probed: BTreeSet<Vec<String>>,
}

impl Guess {
    fn part(&mut self, depth: usize) -> &mut Part {
        self.newest[..depth].iter().fold(&mut self.whole, |part, position| &mut part.parts[*position].1)
    }

    fn newest(&mut self) -> &mut Part {
        self.part(self.newest.len())
    }

    fn add(&mut self, depth: usize, name: &str) -> Option<()> {
        let parts = &mut self.part(depth).parts;
        parts.push((name.to_owned(), FIRST));
        let position = parts.len() - 1;

        self.newest.truncate(depth);
        self.newest.push(position);
        (depth < DEPTH_MAX).then_some(())
    }

    fn newest_name(&mut self) -> Option<String> {
        let depth = self.newest.len().checked_sub(1)?;
        self.part(depth).parts.last().map(|(name, _)| name.clone())
    }

    /// serde does not say which struct lacks a field, so the innermost one gets it first.
    fn add_field(&mut self, name: &str, depth_max: usize) -> Option<()> {
        let depth = (0..=depth_max).rev().find(|depth| {
            let Part { form, parts } = self.part(*depth);
            *form == Form::Struct && parts.iter().all(|(other, _)| other != name)
        })?;
        self.add(depth, name)
    }

    fn move_field_outward(&mut self) -> Option<()> {
        self.newest.pop()?;
        let (name, _) = self.newest().parts.pop()?;
        self.add_field(&name, self.newest.len().checked_sub(1)?)
    }

    /// Returns `None` if nothing is left to try.
    fn correct(&mut self, refusal: Refusal) -> Option<()> {
        let (depth, form) = (self.newest.len(), self.newest().form);
        let next_form = match (refusal, form) {
            (Refusal::MissingField(name), _) => {
                let is_misplaced =
                    form != Form::Struct && self.newest_name().is_some_and(|last| last == name);
                return if is_misplaced { self.move_field_outward() } else { self.add_field(name, depth) };
            }
            (Refusal::UnknownField, _) => return self.move_field_outward(),
            (Refusal::WrongLength, _) if depth > 0 && self.is_in_short_list() => {
                let list = (0..depth).rev().find(|depth| self.part(*depth).form == Form::List)?;
                return self.add(list, "");
            }
            (Refusal::Other, Form::Text(number)) if number + 1 < TEXTS.len() => Form::Text(number + 1),
            (_, Form::Text(_)) => Form::Number,
            (_, Form::Number) => Form::Flag,
            (_, Form::Flag) => Form::Struct,
            (_, Form::Struct) if depth > 0 => Form::List,
            (_, Form::Name(_)) => Form::Variant,
            (_, Form::Struct | Form::List | Form::Variant | Form::FlagForEnum(_)) => return None,
        };

        *self.newest() = Part { form: next_form, parts: Vec::new() };
        match form {
            Form::Name(name) => self.add(depth, name),
            Form::Struct => self.add(depth, ""),
            _ => Some(()),
        }
    }

    /// The key of the part that has changed last, if it is one that a map was tried with.
    fn tried_key(&mut self) -> Option<usize> {
        let name = self.newest_name()?;
        TEXTS.iter().position(|text| *text == name)
    }

    fn with_key(mut self, key: &str) -> Option<Self> {
        let depth = self.newest.len().checked_sub(1)?;
        *self.part(depth).parts.last_mut()? = (key.to_owned(), FIRST);
        Some(self)
    }

    fn is_in_short_list(&mut self) -> bool {
        let lists = (0..self.newest.len()).rev().find_map(|depth| {
            let Part { form, parts } = self.part(depth);
            (*form == Form::List).then_some(parts.len())
        });
        lists.is_some_and(|count| count < TUPLE_FIELDS_MAX)
    }
}

impl Search {
    pub(super) fn new() -> Self {
        let whole = Part { form: Form::Struct, parts: Vec::new() };
        Self {
            current: Guess { whole, newest: Vec::new(), is_probe: false },
            accepted: None,
            waiting: Vec::new(),
            seen_enums: BTreeSet::new(),
            probed: BTreeSet::new(),
        }
    }

    pub(super) fn value(&self) -> &Part {
        &self.current.whole
    }

    /// Returns whether a part of the type is given up; `None` if there is no other guess.
    pub(super) fn refuse(&mut self, refusal: Refusal) -> Option<bool> {
        let is_absent = self.current.is_probe && matches!(refusal, Refusal::UnknownField);
        let corrected = match (refusal, self.current.newest().form) {
            // A map reads a key before its value. If a flag gets the same refusal as a text, that is about the key.
            (Refusal::UnknownVariant(names), Form::Text(_)) => {
                self.current.newest().form = Form::FlagForEnum(names);
                Some(())
            }
            (Refusal::UnknownVariant(names), Form::FlagForEnum(_)) => self.correct_key(|_| names),
            (Refusal::Other, Form::Flag) => {
                self.correct_key(|number| TEXTS.get(number + 1..=number + 1).unwrap_or(&[]))
            }
            (_, Form::FlagForEnum(names)) => self.branch(names),
            _ if is_absent => None,
            _ => self.current.correct(refusal),
        };
        if corrected.is_some() {
            return Some(false);
        }

        self.current = self.waiting.pop().or_else(|| self.accepted.take())?;
        Some(!is_absent)
    }

    /// `keys` returns those to try after the text with this number.
    fn correct_key(&mut self, keys: impl FnOnce(usize) -> &'static [&'static str]) -> Option<()> {
        // The map was given a field of a struct around it.
        let Some(number) = self.current.tried_key() else { return self.current.move_field_outward() };

        let (first, others) = keys(number).split_first()?;
        self.waiting.extend(others.iter().filter_map(|key| self.current.clone().with_key(key)));
        self.current = self.current.clone().with_key(first)?;
        Some(())
    }

    fn branch(&mut self, names: &'static [&'static str]) -> Option<()> {
        // An enum within itself takes another variant at each level, so that the recursion ends.
        let is_new = self.seen_enums.insert(names);
        let own = if is_new { 0 } else { self.current.newest.len().checked_rem(names.len())? };

        for name in names.iter().skip(1).rev().filter(|_| is_new) {
            let mut other = self.current.clone();
            other.newest().form = Form::Name(name);
            self.waiting.push(other);
        }
        self.current.newest().form = Form::Name(names.get(own)?);
        Some(())
    }

    /// Takes the structs of the sample, which show the fields with defaults. Returns whether a guess is waiting.
    pub(super) fn accept(&mut self, written: &[WrittenStruct]) -> bool {
        let accepted = self.current.clone();
        self.add_probes(&accepted.whole, &mut Vec::new(), &[], written);
        self.accepted = Some(accepted);
        !self.waiting.is_empty()
    }

    fn add_probes(&mut self, part: &Part, at: &mut Vec<usize>, outer: &[String], written: &[WrittenStruct]) {
        let tag = match part.parts.first() {
            Some((_, Part { form: Form::Name(tag), .. })) => (*tag).to_owned(),
            _ => String::new(),
        };
        let place = outer.iter().skip(1).step_by(2).rev().find(|name| !name.is_empty());
        let is_this = |other: &&WrittenStruct| {
            place.is_none_or(|place| *place == other.place)
                && part.parts.iter().all(|(name, _)| other.fields.contains(name))
        };

        // A map takes any key.
        let names =
            written.iter().filter(is_this).flat_map(|it| &it.fields).map(String::as_str).chain([TEXTS[0]]);
        for name in
            names.filter(|name| part.form == Form::Struct && part.parts.iter().all(|it| it.0 != *name))
        {
            // A struct within itself has nothing new to show.
            let is_recursion = outer.iter().filter(|outer| *outer == name).count() > 1;
            if !is_recursion && self.probed.insert([outer, &[tag.clone(), name.to_owned()]].concat()) {
                let mut probe =
                    Guess { whole: self.current.whole.clone(), newest: at.clone(), is_probe: true };
                self.waiting.extend(probe.add(at.len(), name).map(|()| probe));
            }
        }

        for (position, (name, inner)) in part.parts.iter().enumerate() {
            at.push(position);
            self.add_probes(inner, at, &[outer, &[tag.clone(), name.clone()]].concat(), written);
            at.pop();
        }
    }

    pub(super) fn take_next(&mut self) {
        if let Some(next) = self.waiting.pop() {
            self.current = next;
        }
    }
}

impl Part {
    fn fields<'de>(&self) -> MapDeserializer<'de, impl Iterator<Item = (Key<'_>, &Self)>, Refusal> {
        MapDeserializer::new(self.parts.iter().map(|(name, part)| (Key(name), part)))
    }
}

impl IntoDeserializer<'_, Refusal> for &Part {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The fields beside a flattened one are not buffered, so they ask for options, newtypes and enums.
impl<'de> Deserializer<'de> for &Part {
    type Error = Refusal;

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        match self.form {
            Form::Text(number) => visitor.visit_borrowed_str(TEXTS[number]),
            Form::Name(name) => visitor.visit_borrowed_str(name),
            Form::Number => visitor.visit_u64(1),
            Form::Flag | Form::FlagForEnum(_) => visitor.visit_bool(true),
            Form::Struct | Form::Variant => visitor.visit_map(self.fields()),
            Form::List => visitor.visit_seq(SeqDeserializer::new(self.parts.iter().map(|(_, part)| part))),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Refusal> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Refusal> {
        match self.form {
            Form::Text(number) => visitor.visit_enum(TEXTS[number].into_deserializer()),
            Form::Name(name) => visitor.visit_enum(name.into_deserializer()),
            Form::Number | Form::Flag | Form::FlagForEnum(_) => Err(Refusal::WrongType),
            _ => visitor.visit_enum(MapAccessDeserializer::new(self.fields())),
        }
    }
}

/// The name of a field, or the key of a map.
struct Key<'a>(&'a str);

impl IntoDeserializer<'_, Refusal> for Key<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! numbers {
    ($($request:ident)*) => {
        $(fn $request<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
            visitor.visit_u64(1)
        })*
    };
}

impl<'de> Deserializer<'de> for Key<'_> {
    type Error = Refusal;

    serde::forward_to_deserialize_any! {
        bool i128 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq tuple tuple_struct map struct
        identifier ignored_any
    }
    numbers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    numbers!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        visitor.visit_str(self.0)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Refusal> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Refusal> {
        visitor.visit_enum(self.0.into_deserializer())
    }
}
