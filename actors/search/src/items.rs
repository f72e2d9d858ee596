//! What is stored: documents, each as an item of the module `search`. A document is replaced as a whole; of two writes
//! the later one counts.

use crate::document::edits::Edits;
use crate::document::{self, DocumentError, Fields, block};
use ringwork_core::prelude::{Command, Item, ItemModule, ItemsError, Latest, Runs, SavedItems};
use serde::{Deserialize, Serialize};

/// A document with its place.
#[derive(Clone, PartialEq, Debug, Item)]
#[item(frozen)]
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
    const COMMANDS: &'static [Runs<Self>] =
        &[Runs::command::<Put>(), Runs::command::<Update>(), Runs::command::<Write>()];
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

/// A write that depends on the stored document.
#[derive(Serialize, Deserialize)]
pub struct Write {
    /// As Solr's `_version_`: below 0 the document must be new, with 1 it must exist, above 1 it must have this
    /// version.
    version: i64,
    action: Action,
}

#[derive(Serialize, Deserialize)]
enum Action {
    Put(String),
    /// [`Edits`] as JSON.
    Edit(String),
    Delete,
    /// Deletes the nested document with this version.
    DeleteNested(i64),
    Add(String),
}

impl Write {
    /// Stores a document.
    pub fn put(text: String, version: i64) -> Self {
        Self { version, action: Action::Put(text) }
    }

    /// Stores a document beside those that have its id.
    pub fn add(text: String) -> Self {
        Self { version: 0, action: Action::Add(text) }
    }

    /// Changes some fields.
    pub fn edit(edits: &Edits, version: i64) -> Self {
        // Texts and JSON values always have a JSON form.
        Self { version, action: Action::Edit(serde_json::to_string(edits).unwrap_or_default()) }
    }

    /// Deletes a document with all that it contains.
    pub fn delete(version: i64) -> Self {
        Self { version, action: Action::Delete }
    }

    /// Deletes one document of a block, if it still has this text. Otherwise the outcome is `Exists`.
    pub fn delete_nested(text: &str) -> Self {
        Self { version: 0, action: Action::DeleteNested(document::version_of(text)) }
    }
}

impl Command<Documents> for Write {
    const NAME: &'static str = "write";
    /// `Exists` if the version is another one.
    type Reply = Outcome;

    fn run(self, items: &mut SavedItems<Documents>) -> Result<Outcome, ItemsError> {
        let before = items.get(())?.map(|stored| stored.text.value().clone());
        let mut documents = before.as_deref().map(block::documents).unwrap_or_default();
        let is_expected = match (self.version, documents.last()) {
            (0, _) | (..0, None) | (1, Some(_)) => true,
            (version, stored) => stored.is_some_and(|text| document::version_of(text) == version),
        };
        if !is_expected {
            return Ok(Outcome::Exists);
        }

        match self.action {
            Action::Put(text) => documents = vec![text],
            Action::Add(text) => {
                if let Err(DocumentError(why)) = block::add_duplicate(&mut documents, text) {
                    return Ok(Outcome::Wrong(why));
                }
            }
            Action::Delete => documents.clear(),
            Action::DeleteNested(version) => {
                match documents.iter().position(|text| document::version_of(text) == version) {
                    Some(place) => drop(documents.remove(place)),
                    None => return Ok(Outcome::Exists),
                }
            }
            Action::Edit(edits) => {
                let root = documents.pop_if(|text| !fields(text).contains_key(block::PARENT));
                let root = root.as_deref().map(fields).unwrap_or_default();
                // As in Solr, the result replaces all duplicates.
                if !root.is_empty() && !root.contains_key(block::ROOT) {
                    documents.clear();
                }

                let edits =
                    serde_json::from_str::<Edits>(&edits).map_err(|error| DocumentError(error.to_string()));
                match edits.and_then(|edits| edits.apply(root)) {
                    Ok(text) => documents.push(text),
                    Err(DocumentError(why)) => return Ok(Outcome::Wrong(why)),
                }
            }
        }

        let text = match documents.len() {
            0 => return items.remove(()).map(|()| Outcome::Stored),
            1 => documents.remove(0),
            _ => block::joined(&documents),
        };
        let mut stored = items.load(())?;
        items.set(&mut stored.text, text);
        store(items, stored).map(|()| Outcome::Stored)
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
            match draw.below(6) {
                5 => call::<Documents, _>(KEY, Write::add(text)),
                3 => call::<Documents, _>(KEY, Write::put(text, draw.below(3) as i64 - 1)),
                4 => call::<Documents, _>(KEY, Write::delete(1)),
                0 => call::<Documents, _>(KEY, Update { changes: r#"{"n_i":{"set":7}}"#.to_owned() }),
                only_new => call::<Documents, _>(KEY, Put { text, only_new: only_new == 1 }),
            }
        });
    }

    #[test]
    fn a_write_needs_its_version() {
        let (mut replica, text) = (harness::<Documents>(1), r#"{"n_i":1}"#);
        let version = document::version_of(text);
        let steps =
            [(1, false), (version, false), (-1, true), (-1, false), (version + 1, false), (version, true)];
        for (version, is_stored) in steps {
            let outcome = run(&mut replica, KEY, Write::put(text.to_owned(), version));
            assert_eq!(outcome == Outcome::Stored, is_stored, "{version}");
        }
    }

    #[test]
    fn duplicates_are_bounded() {
        let mut replica = harness::<Documents>(1);
        let outcomes = (0..101).map(|_| run(&mut replica, KEY, Write::add("{}".to_owned())));
        assert_eq!(outcomes.take_while(|outcome| *outcome == Outcome::Stored).count(), 100);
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
