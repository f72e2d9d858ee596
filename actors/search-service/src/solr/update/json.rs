//! Reads JSON: documents, lists of documents and objects with commands, any number of them one after the other. Only
//! one document is in memory at a time.

use super::tree::Rules;
use super::{Budget, Command, Sink, Tree, add, deletes};
use ringwork_core::internal::reason::at_line;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value as Json;
use std::fmt;

const COMMANDS: [&str; 5] = ["add", "delete", "commit", "optimize", "rollback"];

pub(super) fn read(text: &str, rules: Rules<'_>, sink: Sink<'_>) -> Result<(), String> {
    let mut json = serde_json::Deserializer::from_str(text);
    while json.end().is_err() {
        json.deserialize_any(Top { rules, sink, is_added: false }).map_err(|error| {
            let place = format!(" at line {} column {}", error.line(), error.column());
            let kind = if error.is_data() { "" } else { "the body is not JSON: " };
            at_line(error.line(), format!("{kind}{}", error.to_string().trim_end_matches(&place)))
        })?;
    }
    Ok(())
}

/// The entries of an object in their order, also those with the same name.
pub(in super::super) fn commands_of(text: &str) -> Result<Vec<(String, Json)>, String> {
    let mut json = serde_json::Deserializer::from_str(text);
    match Bounded(&mut Budget::default(), 0).deserialize(&mut json).and_then(|tree| json.end().map(|()| tree))
    {
        Ok(Tree::Map(entries)) => {
            Ok(entries.into_iter().map(|(name, tree)| (name, tree.into_json())).collect())
        }
        Ok(_) => Err("the body is no object with commands".to_owned()),
        Err(error) => Err(format!("the body is not JSON: {error}")),
    }
}

/// A value at the top, or that of the command `add`.
struct Top<'a> {
    rules: Rules<'a>,
    sink: Sink<'a>,
    is_added: bool,
}

impl<'de> DeserializeSeed<'de> for Top<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Top<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"a document, a list of documents, or commands such as {"add": {"doc": {…}}}"#)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut documents: A) -> Result<(), A::Error> {
        while let Some(tree) = documents.next_element_seed(Bounded(&mut Budget::default(), 0))? {
            add(tree, None, self.rules).and_then(&mut *self.sink).map_err(Error::custom)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut name = map.next_key::<String>()?;
        let has_commands = name.as_deref().is_none_or(|name| COMMANDS.contains(&name)) && !self.rules.1;
        if self.is_added || !has_commands {
            let tree = Bounded(&mut Budget::default(), 0).entries(name, map)?;
            let command =
                if self.is_added { added(tree, self.rules, self.sink) } else { add(tree, None, self.rules) };
            return command.and_then(self.sink).map_err(Error::custom);
        }

        while let Some(command) = name {
            match command.as_str() {
                "add" => map.next_value_seed(Top { rules: self.rules, sink: self.sink, is_added: true })?,
                "delete" => {
                    let all = deletes(map.next_value_seed(Bounded(&mut Budget::for_commands(), 0))?);
                    all.and_then(|all| all.into_iter().try_for_each(&mut *self.sink))
                        .map_err(Error::custom)?;
                }
                "commit" | "optimize" => {
                    map.next_value::<IgnoredAny>()?;
                    (self.sink)(Command::Commit).map_err(Error::custom)?;
                }
                _ => {
                    return Err(Error::custom(format!(
                        "{command:?} is not supported; there are add, delete, commit and optimize"
                    )));
                }
            }
            name = map.next_key()?;
        }
        Ok(())
    }
}

fn added(command: Tree, rules: Rules<'_>, sink: Sink<'_>) -> Result<Command, String> {
    let (mut document, mut overwrite) = (None, None);
    for (name, tree) in command.into_entries() {
        match (name.as_str(), tree) {
            ("doc", tree) if document.is_none() => document = Some(tree),
            ("overwrite", Tree::Value(Json::Bool(truth))) => overwrite = Some(truth),
            ("commitWithin", tree) => {
                sink(Command::CommitWithin(ringwork_search::value::long(&tree.text()?)?))?
            }
            ("boost", _) => {}
            _ => return Err(format!(r#"{name:?} is not known in {{"add": {{"doc": {{…}}}}}}"#)),
        }
    }
    add(document.ok_or(r#""add" needs a document: {"add": {"doc": {…}}}"#)?, overwrite, rules)
}

/// Reads a value within a budget, at this depth.
struct Bounded<'a>(&'a mut Budget, usize);

impl Bounded<'_> {
    fn value<E: Error>(self, bytes: usize, value: impl Into<Json>) -> Result<Tree, E> {
        self.0.spend(bytes, self.1).map(|()| Tree::Value(value.into())).map_err(E::custom)
    }

    fn entries<'de, A: MapAccess<'de>>(self, mut name: Option<String>, mut map: A) -> Result<Tree, A::Error> {
        let mut entries = Vec::new();
        self.0.spend(0, self.1).map_err(Error::custom)?;
        while let Some(known) = name {
            self.0.spend(known.len(), self.1).map_err(Error::custom)?;
            entries.push((known, map.next_value_seed(Bounded(self.0, self.1 + 1))?));
            name = map.next_key()?;
        }
        Ok(Tree::Map(entries))
    }
}

impl<'de> DeserializeSeed<'de> for Bounded<'_> {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Tree, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Bounded<'_> {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<Tree, E> {
        self.value(0, Json::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Tree, E> {
        self.value(0, value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Tree, E> {
        self.value(0, value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Tree, E> {
        self.value(0, value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Tree, E> {
        self.value(0, value)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Tree, E> {
        self.value(text.len(), text)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<Tree, A::Error> {
        self.0.spend(0, self.1).map_err(Error::custom)?;
        let next = || values.next_element_seed(Bounded(self.0, self.1 + 1)).transpose();
        std::iter::from_fn(next).collect::<Result<_, _>>().map(Tree::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Tree, A::Error> {
        self.entries(map.next_key()?, map)
    }
}
