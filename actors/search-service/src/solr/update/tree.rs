//! Documents and commands as they were sent, with their names in order, and what they mean.

use super::Command;
use ringwork_search::document::block::Nested;
use ringwork_search::document::edits::Edit;
use ringwork_search::document::{VERSION, append};
use ringwork_search::limits::{DOCUMENT_BYTES_MAX, VALUES_MAX};
use ringwork_search::value::{self, shown, text_of};
use serde_json::Value as Json;

/// The field with the children that have no label.
pub(in super::super) const CHILDREN: &str = "_childDocuments_";
pub(super) const EDITS: [&str; 6] = ["set", "add", "add-distinct", "remove", "removeregex", "inc"];
const DEPTH_MAX: usize = 32;

#[derive(Clone, PartialEq, Debug)]
pub(in super::super) enum Tree {
    /// No list and no object.
    Value(Json),
    List(Vec<Tree>),
    /// A name can occur several times.
    Map(Vec<(String, Tree)>),
}

/// What may still be read of one document or command. It is wider than the limits of a document, whose errors say
/// more, and only keeps memory in bounds.
pub(in super::super) struct Budget {
    values: usize,
    bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { values: 8 * VALUES_MAX, bytes: 2 * DOCUMENT_BYTES_MAX }
    }
}

impl Budget {
    /// For a list of ids.
    pub(in super::super) fn for_commands() -> Self {
        Self { values: 2_000_000, bytes: super::BODY_BYTES_MAX }
    }

    pub(in super::super) fn spend(&mut self, bytes: usize, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("values are nested deeper than {DEPTH_MAX} times"));
        }
        let left = self.values.checked_sub(1).zip(self.bytes.checked_sub(bytes));
        let too_large = || {
            format!("too large: a document has at most {VALUES_MAX} values and {DOCUMENT_BYTES_MAX} bytes")
        };
        (self.values, self.bytes) = left.ok_or_else(too_large)?;
        Ok(())
    }
}

impl Tree {
    pub(in super::super) fn into_entries(self) -> std::vec::IntoIter<(String, Tree)> {
        if let Self::Map(entries) = self { entries } else { Vec::new() }.into_iter()
    }

    fn into_list(self) -> Vec<Tree> {
        match self {
            Self::List(all) => all,
            Self::Value(Json::Null) => Vec::new(),
            one => vec![one],
        }
    }

    pub(in super::super) fn into_texts(self) -> impl Iterator<Item = String> {
        self.into_list().into_iter().filter_map(|tree| tree.text().ok())
    }

    pub(super) fn text(&self) -> Result<String, String> {
        let text = if let Self::Value(value) = self { text_of(value) } else { None };
        text.map(Into::into).ok_or_else(|| "an id or a query to delete is no text".to_owned())
    }

    pub(super) fn into_json(self) -> Json {
        match self {
            Self::Value(value) => value,
            Self::List(all) => all.into_iter().map(Self::into_json).collect(),
            Self::Map(entries) => entries.into_iter().map(|(name, tree)| (name, tree.into_json())).collect(),
        }
    }
}

/// The unique key of the schema, and whether inner objects become fields such as `author.name`.
pub(super) type Rules<'a> = (&'a str, bool);

pub(in super::super) fn add(
    tree: Tree,
    overwrite: Option<bool>,
    rules: Rules<'_>,
) -> Result<Command, String> {
    let (mut document, mut edits) = (Nested::default(), Vec::new());
    fill(&mut document, &mut edits, "", tree, rules)?;
    Ok(Command::Add { document, edits, overwrite })
}

fn fill(
    document: &mut Nested,
    edits: &mut Vec<Edit>,
    outer: &str,
    tree: Tree,
    rules: Rules<'_>,
) -> Result<(), String> {
    let Tree::Map(entries) = tree else { return Err("a document is an object with fields".to_owned()) };
    for (name, tree) in entries {
        let (name, is_list) = (format!("{outer}{name}"), matches!(tree, Tree::List(_)));
        if is_list && !document.fields.contains_key(&name) {
            document.fields.insert(name.clone(), Json::Array(Vec::new()));
        }

        for tree in tree.into_list() {
            match tree {
                Tree::Value(value) => append(&mut document.fields, name.clone(), value),
                Tree::List(_) => return Err(format!("field {:?}: a list within a list", shown(&name))),
                Tree::Map(all) if !is_list && name != CHILDREN && are_edits(&all) => {
                    edits.extend(
                        all.into_iter()
                            .map(|(how, operand)| Edit::new(name.clone(), how, operand.into_json())),
                    );
                }
                inner if rules.1 && name != CHILDREN => {
                    fill(document, edits, &format!("{name}."), inner, rules)?
                }
                inner => {
                    let label =
                        (name != CHILDREN).then(|| if is_list { format!("{name}#") } else { name.clone() });
                    document.children.push((label, child(&name, inner, rules)?));
                }
            }
        }
        let has_no_values =
            document.fields.get(&name).is_some_and(|values| values.as_array().is_some_and(Vec::is_empty));
        if has_no_values {
            document.fields.remove(&name);
        }
    }
    Ok(())
}

fn are_edits(entries: &[(String, Tree)]) -> bool {
    !entries.is_empty() && entries.iter().all(|(how, _)| EDITS.contains(&how.as_str()))
}

fn child(name: &str, tree: Tree, rules: Rules<'_>) -> Result<Nested, String> {
    match add(tree, None, rules)? {
        Command::Add { mut document, edits, .. }
            if edits.is_empty() && document.fields.contains_key(rules.0) =>
        {
            document.fields.remove(VERSION);
            Ok(document)
        }
        _ => Err(format!(
            "field {:?}: an object is a nested document with its own {}, or a change: set, add, add-distinct, \
             remove or inc",
            shown(name),
            rules.0
        )),
    }
}

/// An id, an object with an id or a query, or a list of these.
pub(in super::super) fn deletes(tree: Tree) -> Result<Vec<Command>, String> {
    let mut commands = Vec::new();
    for tree in tree.into_list() {
        let entries = if let Tree::Map(entries) = tree { entries } else { vec![("id".to_owned(), tree)] };
        let named = |wanted: &[&str]| {
            entries.iter().find(|(name, _)| wanted.contains(&name.as_str())).map(|(_, tree)| tree.text())
        };
        let version =
            named(&[VERSION, "version"]).map(|text| value::long(&text?)).transpose()?.unwrap_or_default();
        let root = named(&["_route_"]).transpose()?;

        for (name, tree) in entries {
            match name.as_str() {
                "id" => {
                    for id in tree.into_list() {
                        commands.push(Command::Delete { id: id.text()?, version, root: root.clone() });
                    }
                }
                "query" => commands.push(Command::DeleteQuery(tree.text()?)),
                "commitWithin" => commands.push(Command::CommitWithin(value::long(&tree.text()?)?)),
                "_route_" | VERSION | "version" => {}
                other => return Err(format!("delete by {:?}: name an \"id\" or a \"query\"", shown(other))),
            }
        }
    }
    Ok(commands)
}
