//! Reads Solr's XML: the commands `add`, `delete`, `commit` and `optimize`, alone or within `<update>`.

use super::{Budget, CHILDREN, Command, Sink, Tree, add, deletes};
use ringwork_core::internal::reason::at_line;
use roxmltree::{Document, Node, ParsingOptions};
use serde_json::Value as Json;

/// Maximum number of nodes in an XML document, to limit memory use.
const NODES_MAX: u32 = 2_000_000;

/// The encoding that the declaration of an XML document names.
pub(in super::super::super) fn declared_encoding(bytes: &[u8]) -> Option<&str> {
    let declaration = bytes.strip_prefix(b"<?xml")?.split(|byte| *byte == b'>').next()?;
    std::str::from_utf8(declaration).ok()?.split_once("encoding")?.1.split(['"', '\'']).nth(1)
}

fn elements<'a, 'input>(node: Node<'a, 'input>) -> impl Iterator<Item = Node<'a, 'input>> {
    node.children().filter(Node::is_element)
}

pub(super) fn read(text: &str, unique_key: &str, sink: Sink<'_>) -> Result<(), String> {
    let options = ParsingOptions { allow_dtd: false, nodes_limit: NODES_MAX, ..ParsingOptions::default() };
    let xml = Document::parse_with_options(text.trim_start(), options);
    let xml = xml.map_err(|error| at_line(error.pos().row, format!("the body is not XML: {error}")))?;
    let at = |node: Node<'_, '_>, why: String| at_line(xml.text_pos_at(node.range().start).row, why);

    let root = xml.root_element();
    for command in if root.has_tag_name("update") { elements(root).collect() } else { vec![root] } {
        let name = command.tag_name().name();
        match name {
            "add" | "delete" => {}
            "commit" | "optimize" => sink(Command::Commit)?,
            _ => {
                return Err(at(
                    command,
                    format!("<{name}> is not supported; there are add, delete, commit and optimize"),
                ));
            }
        }

        if let Some(ms) = command.attribute("commitWithin") {
            ringwork_search::value::long(ms)
                .and_then(|ms| sink(Command::CommitWithin(ms)))
                .map_err(|why| at(command, why))?;
        }
        for part in elements(command) {
            let overwrite = command.attribute("overwrite").map(|value| value != "false");
            let commands = match (name, part.tag_name().name()) {
                ("add", "doc") => {
                    let tree = document(part, &mut Budget::default(), 0);
                    tree.and_then(|tree| Ok(vec![add(tree, overwrite, (unique_key, false))?]))
                }
                ("delete", by @ ("id" | "query")) => {
                    let options = part
                        .attributes()
                        .map(|option| (option.name().to_owned(), Tree::Value(option.value().into())));
                    deletes(Tree::Map(
                        options.chain([(by.to_owned(), Tree::Value(text_within(part).into()))]).collect(),
                    ))
                }
                (_, other) => {
                    Err(format!("<{other}> in <{name}>: <add> has <doc>, and <delete> has <id> or <query>"))
                }
            };
            commands.and_then(|all| all.into_iter().try_for_each(&mut *sink)).map_err(|why| at(part, why))?;
        }
    }
    Ok(())
}

fn text_within(node: Node<'_, '_>) -> String {
    node.descendants().filter(Node::is_text).filter_map(|node| node.text()).collect()
}

fn document(node: Node<'_, '_>, budget: &mut Budget, depth: usize) -> Result<Tree, String> {
    let mut entries: Vec<(String, Tree)> = Vec::new();
    for part in elements(node) {
        budget.spend(0, depth)?;
        let (name, tree) = match (part.tag_name().name(), part.attribute("name")) {
            ("doc", label) => (label.unwrap_or(CHILDREN), document(part, budget, depth + 1)?),
            ("field", Some(name)) if elements(part).any(|inner| inner.has_tag_name("doc")) => {
                let children = elements(part).map(|child| document(child, budget, depth + 1));
                (name, Tree::List(children.collect::<Result<_, _>>()?))
            }
            ("field", Some(name)) if part.attribute("null") == Some("true") => {
                (name, Tree::Value(Json::Null))
            }
            ("field", Some(name)) => (name, Tree::Value(text_within(part).into())),
            _ => return Err("a document has <field name=\"…\"> elements and other documents".to_owned()),
        };

        // The values of one edit are in elements of their own.
        let Some(how) = part.attribute("update") else {
            entries.push((name.to_owned(), tree));
            continue;
        };
        let earlier = entries.iter_mut().rev().find_map(|(other, edit)| match edit {
            Tree::Map(edit) if other == name => edit.first_mut().filter(|(other, _)| other == how),
            _ => None,
        });
        match earlier {
            Some((_, Tree::List(values))) => values.push(tree),
            Some((_, one)) => *one = Tree::List(vec![one.clone(), tree]),
            None => entries.push((name.to_owned(), Tree::Map(vec![(how.to_owned(), tree)]))),
        }
    }
    Ok(Tree::Map(entries))
}
