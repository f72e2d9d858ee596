//! What is stored: documents, each as an item of the module `search`. A document is replaced as a whole; of two writes
//! the later one counts.

use crate::document::{self, DocumentError, Fields};
use ringwork_core::prelude::{Command, Item, ItemModule, ItemsError, Latest, Runs, SavedItems};
use serde::{Deserialize, Serialize};

/// A document with its place.
#[derive(Clone, PartialEq, Debug, Item)]
pub struct StoredDocument {
    /// The index and the id: [`key`].
    #[item(key)]
    pub key: String,
    /// The document as JSON.
    pub text: Latest<String>,
}

/// The module. A program hosts `OfItems<Documents>`.
pub struct Documents;

impl ItemModule for Documents {
    const SERVICE: &'static str = "search";
    type Item = StoredDocument;
    const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Put>(), Runs::command::<Update>()];
}

/// The key of a document. `incarnation` tells apart indexes that had the same name one after the other.
pub fn key(index: &str, incarnation: u64, id: &str) -> String {
    format!("{index}/{incarnation:x}/{id}")
}

/// The index, its incarnation and the id that a key has; `None` if it is not one of these keys.
pub fn parts(key: &str) -> Option<(&str, u64, &str)> {
    let (index, rest) = key.split_once('/')?;
    let (incarnation, id) = rest.split_once('/')?;
    Some((index, u64::from_str_radix(incarnation, 16).ok()?, id))
}

/// Stores a document, in place of the one that had its id.
#[derive(Serialize, Deserialize)]
pub struct Put {
    /// The document as JSON: [`document::prepare`].
    pub text: String,
    /// Whether it must be new.
    pub only_new: bool,
}

/// What became of a write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// It is stored.
    Stored,
    /// There is one with this id already.
    Exists,
    /// It does not fit the stored document.
    Wrong(String),
}

/// Replaces a document, so that a delete by query for the earlier version leaves it.
fn store(
    items: &mut SavedItems<Documents>,
    document: <Documents as ItemModule>::Item,
) -> Result<(), ItemsError> {
    if items.are_writes_ordered() { items.replace(document) } else { items.save(document).map(drop) }
}

impl Command<Documents> for Put {
    const NAME: &'static str = "put";
    type Reply = Outcome;
    const REPEATABLE: bool = true;

    fn run(self, items: &mut SavedItems<Documents>) -> Result<Outcome, ItemsError> {
        if self.only_new && items.get(())?.is_some() {
            return Ok(Outcome::Exists);
        }
        let mut stored = items.load(())?;
        items.set(&mut stored.text, self.text);
        store(items, stored)?;
        Ok(Outcome::Stored)
    }
}

/// Changes some fields of a document. Of two updates at the same time at different replicas one can replace the other.
#[derive(Serialize, Deserialize)]
pub struct Update {
    /// The changes as JSON: [`document::update`].
    pub changes: String,
}

fn fields(text: &str) -> Fields {
    serde_json::from_str(text).unwrap_or_default()
}

impl Command<Documents> for Update {
    const NAME: &'static str = "update";
    type Reply = Outcome;

    fn run(self, items: &mut SavedItems<Documents>) -> Result<Outcome, ItemsError> {
        let mut stored = items.load(())?;
        let mut document = fields(stored.text.value());
        if let Err(DocumentError(why)) = document::update(&mut document, &fields(&self.changes)) {
            return Ok(Outcome::Wrong(why));
        }
        items.set(&mut stored.text, serde_json::Value::Object(document).to_string());
        store(items, stored)?;
        Ok(Outcome::Stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::module::testing::commands::{call, check_module, harness, run};
    use ringwork_core::module::testing::format::check_format;

    const KEY: &str = "books/1f/a/b";

    #[test]
    fn documents_are_lawful() {
        check_format::<Documents>(
            "key: key String
             text: Latest<String>",
        );
        check_module::<Documents>(|draw| {
            let text = format!(r#"{{"id":"a/b","n_i":{}}}"#, draw.below(4));
            match draw.below(3) {
                0 => call::<Documents, _>(KEY, Update { changes: r#"{"n_i":{"set":7}}"#.to_owned() }),
                only_new => call::<Documents, _>(KEY, Put { text, only_new: only_new == 1 }),
            }
        });
    }

    #[test]
    fn a_document_is_put_and_updated() {
        assert_eq!(parts(KEY), Some(("books", 31, "a/b")));
        assert_eq!((key("books", 31, "a/b").as_str(), parts("books")), (KEY, None));
        let mut replica = harness::<Documents>(1);
        let put = |only_new| Put { text: r#"{"n_i":1}"#.to_owned(), only_new };
        assert_eq!(run(&mut replica, KEY, put(true)), Outcome::Stored);
        assert_eq!(run(&mut replica, KEY, put(true)), Outcome::Exists);
        let add = || Update { changes: r#"{"n_i":{"inc":1}}"#.to_owned() };
        assert_eq!(run(&mut replica, KEY, add()), Outcome::Stored);
        let wrong = run(&mut replica, KEY, Update { changes: r#"{"n_i":{"inc":"x"}}"#.to_owned() });
        assert!(matches!(wrong, Outcome::Wrong(why) if why.contains("number")));
    }
}
