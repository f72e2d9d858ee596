//! Makes one text of a schema that is spread over files, by `<xi:include>` or by external entities of a DTD. Only the
//! command reads such files. A node refuses a schema that still refers to them.

use super::UPLOAD_BYTES_MAX;
use ringwork_search::value::shown;
use roxmltree::{Document, Node};
use std::path::{Component, Path, PathBuf};

const XINCLUDE: &str = "http://www.w3.org/2001/XInclude";
/// How many files one schema can include, also through others.
const INCLUDES_MAX: usize = 64;
const NO_FILE: &str = "there is no such file to include";

/// Reads a file; `None` if there is none.
type Read<'a> = &'a dyn Fn(&Path) -> Result<Option<String>, String>;

/// Whether a schema needs other files.
pub(crate) fn has_includes(text: &str) -> bool {
    if !text.contains("<!ENTITY") && !text.contains(XINCLUDE) {
        return false;
    }
    let text = without_prolog(text);
    text.contains("<!ENTITY") || Document::parse(&text).is_ok_and(|xml| xml.descendants().any(is_include))
}

/// The schema with the files that it includes. `read` gets their paths, relative to the schema's directory.
pub(crate) fn with_includes(text: &str, read: Read<'_>) -> Result<String, String> {
    if !has_includes(text) {
        return Ok(text.to_owned());
    }
    Includes { read, count: 0 }.expanded(text, Path::new(""))
}

fn is_include(node: Node<'_, '_>) -> bool {
    node.has_tag_name((XINCLUDE, "include"))
}

/// A text without its byte order mark, its XML declaration and its comments.
fn without_prolog(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}').trim_start();
    let declaration = text.strip_prefix("<?xml ").and_then(|rest| rest.split_once("?>"));
    let mut rest = declaration.map_or(text, |(_, rest)| rest);

    let mut kept = String::new();
    while let Some((before, comment)) = rest.split_once("<!--") {
        kept.push_str(before);
        rest = comment.split_once("-->").map_or("", |(_, after)| after);
    }
    kept + rest
}

struct Includes<'a> {
    read: Read<'a>,
    count: usize,
}

impl Includes<'_> {
    /// `directory` is that of the file with this text.
    fn expanded(&mut self, text: &str, directory: &Path) -> Result<String, String> {
        let text = self.with_entities(&without_prolog(text), directory)?;
        let xml = Document::parse(&text).map_err(|error| format!("not XML: {error}"))?;

        let mut whole = String::new();
        let mut copied_bytes = 0;
        for include in xml.descendants().filter(|node| is_include(*node)) {
            // One within the fallback of another is done with that.
            if include.range().start >= copied_bytes {
                whole.push_str(&text[copied_bytes..include.range().start]);
                whole.push_str(&self.included(include, directory)?);
                copied_bytes = include.range().end;
                check_size(whole.len())?;
            }
        }
        Ok(whole + &text[copied_bytes..])
    }

    fn included(&mut self, include: Node<'_, '_>, directory: &Path) -> Result<String, String> {
        // The elements of a schema may be at any depth, so all children of the root are as good as the root.
        let is_whole = include.attribute("xpointer").is_none_or(|pointer| pointer.ends_with("/*)"));
        if !is_whole || include.attribute("parse").is_some_and(|parse| parse != "xml") {
            return Err("an <xi:include> must take a whole XML file, or all children of its root".to_owned());
        }

        let path = self.path(include.attribute("href").unwrap_or_default(), directory)?;
        let fallback = include.children().find(|child| child.has_tag_name((XINCLUDE, "fallback")));
        let within = |why: String| format!("{}: {why}", path.display());
        match ((self.read)(&path).map_err(within)?, fallback) {
            (Some(text), _) => self.expanded(&text, path.parent().unwrap_or(directory)).map_err(within),
            (None, None) => Err(within(NO_FILE.to_owned())),
            (None, Some(fallback)) => {
                let source = include.document().input_text();
                Ok(fallback.children().map(|child| &source[child.range()]).collect())
            }
        }
    }

    /// Replaces the references to the entities that the DTD declares, and takes the DTD out.
    fn with_entities(&mut self, text: &str, directory: &Path) -> Result<String, String> {
        let Some(doctype) = text.trim_start().strip_prefix("<!DOCTYPE") else { return Ok(text.to_owned()) };
        let wrong = || r#"a DTD may only have entities such as <!ENTITY name SYSTEM "file.xml">"#.to_owned();
        let (declarations, rest) = doctype.split_once(']').ok_or_else(wrong)?;
        let mut text = rest.trim_start().strip_prefix('>').ok_or_else(wrong)?.to_owned();

        for declaration in declarations.split("<!").skip(1) {
            let (words, file) = declaration.split_once(['"', '\'']).ok_or_else(wrong)?;
            let ["ENTITY", name, "SYSTEM"] = Vec::from_iter(words.split_whitespace())[..] else {
                return Err(wrong());
            };
            let (file, _) = file.split_once(['"', '\'']).ok_or_else(wrong)?;

            let reference = format!("&{name};");
            let references = text.matches(&reference).count();
            if references > 0 {
                let content =
                    (self.read)(&self.path(file, directory)?).and_then(|text| text.ok_or(NO_FILE.to_owned()));
                let content = without_prolog(&content.map_err(|why| format!("{}: {why}", shown(file)))?);
                check_size(text.len() + references * content.len())?;
                text = text.replace(&reference, &content);
            }
        }
        Ok(text)
    }

    /// A schema from elsewhere must not make the command upload just any file.
    fn path(&mut self, name: &str, directory: &Path) -> Result<PathBuf, String> {
        self.count += 1;
        if self.count > INCLUDES_MAX {
            return Err(format!(
                "the schema includes more than {INCLUDES_MAX} files, or a file includes itself"
            ));
        }

        let path = directory.join(name);
        let steps_up = path.components().filter(|part| *part == Component::ParentDir).count();
        if path.is_absolute() || steps_up > 1 || !name.ends_with(".xml") {
            return Err(format!(
                "{:?} cannot be included: name an .xml file within the schema's directory or the one above",
                shown(name)
            ));
        }
        Ok(path)
    }
}

fn check_size(bytes: usize) -> Result<(), String> {
    match bytes {
        0..=UPLOAD_BYTES_MAX => Ok(()),
        _ => {
            Err(format!("with the files that it includes, the schema has more than {UPLOAD_BYTES_MAX} bytes"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn include(attributes: &str, inner: &str) -> String {
        format!(r#"<xi:include xmlns:xi="{XINCLUDE}" {attributes}>{inner}</xi:include>"#)
    }

    fn expanded(text: &str) -> Result<String, String> {
        with_includes(text, &|path| {
            Ok(Some(match path.to_str().unwrap() {
                "../types.xml" => {
                    format!("\u{feff}<?xml version='1.0'?><t>{}</t>", include("href='more.xml'", ""))
                }
                "../more.xml" => "<m/>".to_owned(),
                "fields.xml" => "<a/><!-- none --><b/>".to_owned(),
                "self.xml" => include("href='self.xml'", ""),
                "latin.xml" => return Err("not UTF-8".to_owned()),
                _ => return Ok(None),
            }))
        })
    }

    #[test]
    fn files_take_the_place_of_their_references() {
        let entity =
            "<!DOCTYPE s [\r\n<!ENTITY more SYSTEM 'fields.xml'>\n]><s><!-- &more; -->&more;&amp;</s>";
        assert_eq!(expanded(entity).unwrap(), "<s><a/><b/>&amp;</s>");

        let optional = include("href='none.xml'", "<xi:fallback><f/></xi:fallback>");
        let nested = format!("<s>{}{optional}</s>", include("href='../types.xml'", ""));
        assert_eq!(expanded(&nested).unwrap(), "<s><t><m/></t><f/></s>");
        assert!(has_includes(entity) && has_includes(&nested) && !has_includes("<s><!-- <!ENTITY --></s>"));
    }

    #[test]
    fn included_files_cannot_exceed_the_size_of_an_upload() {
        let read = |_: &Path| Ok(Some(format!("<e>{}</e>", "x".repeat(UPLOAD_BYTES_MAX / 2))));
        let by_element = format!("<s>{}</s>", include("href='e.xml'", "").repeat(2));
        for text in [&by_element, "<!DOCTYPE s [<!ENTITY e SYSTEM 'e.xml'>]><s>&e;&e;</s>"] {
            assert!(with_includes(text, &read).unwrap_err().contains("bytes"), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_included_is_named() {
        for (attributes, said) in [
            ("href='none.xml'", "none.xml: there is no such file"),
            ("href='fields.xml'", "fields.xml: not XML"),
            ("href='self.xml'", "includes itself"),
            ("href='/a.xml'", "cannot be included"),
            ("href='../../a.xml'", "cannot be included"),
            ("href='secret.key'", "cannot be included"),
            ("href='fields.xml' xpointer='a'", "whole XML file"),
        ] {
            assert!(expanded(&include(attributes, "")).unwrap_err().contains(said), "{attributes}");
        }
        assert_eq!(
            expanded(&include("href='latin.xml'", "<xi:fallback/>")).unwrap_err(),
            "latin.xml: not UTF-8"
        );
        assert!(expanded("<!DOCTYPE s [<!ENTITY a 'b'>]><s/>").unwrap_err().contains("SYSTEM"));
    }
}
