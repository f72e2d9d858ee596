//! The nearest replacements for the parts of Solr's analyzers that are missing here, each with a note that says so.
//! A field with such a part finds fewer or more forms of a word than in Solr, which is better than a refusal.

use super::{Expression, Filter, Mapping, Reader, flag, name_of, unsupported};
use regex::Regex;
use roxmltree::Node;

/// Filters that are left out, with what is then different.
const LEFT_OUT: [(&[&str], &str); 5] = [
    (
        &["managedstop", "managedsynonym", "managedsynonymgraph"],
        "there are no managed lists; name a file in a stop or synonymGraph filter",
    ),
    (&["dictionarycompoundword", "hyphenationcompoundword"], "compounds are not found by their parts"),
    (
        &["phonetic", "doublemetaphone", "beidermorse", "daitchmokotoffsoundex"],
        "words are not found by their sound",
    ),
    (&["morfologik", "japanesebaseform", "koreanreadingform"], "words keep their form"),
    (&["japanesepartofspeechstop", "koreanpartofspeechstop"], "all words are indexed"),
];

fn removal(pattern: &str) -> Option<Filter> {
    Some(Filter::Replace(Expression(Regex::new(pattern).ok()?), String::new(), 0))
}

impl Reader<'_> {
    pub(in crate::schema) fn note_stand_in(&mut self, note: String) {
        self.notes.insert(note);
        self.is_newly_supported = true;
    }

    /// The words are split first, because highlights need their places in the original text.
    pub(super) fn character_filter(&mut self, node: Node<'_, '_>) -> Result<Option<Filter>, String> {
        if !["mapping", "mappingchar"].contains(&name_of(node).as_str()) {
            return Err(unsupported(node));
        }
        self.note_stand_in("the charFilter mapping changes each word after the text is split".to_owned());
        Ok(Mapping::read(&self.file(node, "mapping").join("\n"))?.map(Filter::Mapping))
    }

    /// The filters that do the first part of a filter's work, if that takes several.
    pub(super) fn preparation(&mut self, node: Node<'_, '_>) -> Vec<Filter> {
        match name_of(node).as_str() {
            // Accents can also be characters of their own.
            "icufolding" => removal("[\u{300}-\u{36f}]").into_iter().chain([Filter::Fold(false)]).collect(),
            "icunormalizer2" => vec![Filter::Width],
            "snowballporter" => {
                let protected = self.words(node, "protected");
                self.is_newly_supported |= protected.is_some();
                protected.map(Filter::Protect).into_iter().collect()
            }
            name @ ("worddelimiter" | "worddelimitergraph") => {
                if node.has_attribute("types") {
                    self.note_stand_in(format!(
                        "types of the filter {name} is left out: every sign splits a word"
                    ));
                }
                self.is_newly_supported |= node.has_attribute("protected");
                let Some(protected) = self.words(node, "protected") else { return Vec::new() };
                self.note_stand_in(format!(
                    "the protected words of the filter {name} are also kept from stemmers"
                ));
                vec![Filter::Protect(protected)]
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn note_scripts(&mut self, node: Node<'_, '_>) {
        let scripts = ["han", "hiragana", "katakana", "hangul"];
        self.is_newly_supported |= scripts.iter().any(|script| node.has_attribute(*script));
        if !scripts.iter().all(|script| flag(node, script, true)) {
            self.note_stand_in(
                "the filter cjkbigram makes pairs of the letters of all four scripts".to_owned(),
            );
        }
    }

    /// For a language that Snowball's stemmers here do not have under this name.
    pub(super) fn nearest_stemmer(&mut self, name: &str) -> Option<Filter> {
        let nearest = [("kp", "nl"), ("lovins", "en"), ("brazilian", "pt")];
        let code = nearest.into_iter().find_map(|(known, code)| (known == name).then_some(code));
        self.note_stand_in(match code {
            Some(code) => format!("the stemmer for {name} is Snowball's stemmer for {code}"),
            None => format!("there is no stemmer for {name}, so words keep their endings"),
        });
        code.map(Filter::Stem)
    }

    pub(super) fn stand_in(&mut self, node: Node<'_, '_>, name: &str) -> Result<Option<Filter>, String> {
        if let Some((_, result)) = LEFT_OUT.iter().find(|(names, _)| names.contains(&name)) {
            self.note_stand_in(format!("the filter {name} is left out: {result}"));
            return Ok(None);
        }
        if let Some(language) = name.strip_suffix("stem") {
            return Ok(self.nearest_stemmer(language));
        }

        let (filter, instead) = match name {
            "icufolding" => (Some(Filter::LowerCase), "is asciiFolding and lowercase"),
            "icunormalizer2" => (Some(Filter::LowerCase), "is cjkWidth and lowercase"),
            "scandinavianfolding" => (Some(Filter::Fold(false)), "is asciiFolding"),
            "apostrophe" => {
                (removal("['’].*"), "is a patternReplace that removes an apostrophe and what follows")
            }
            "delimitedpayload" => {
                let delimiter = regex::escape(node.attribute("delimiter").unwrap_or("|"));
                (removal(&format!("{delimiter}.*")), "removes the payloads, so they do not count for scores")
            }
            _ if name.ends_with("lowercase") => (Some(Filter::LowerCase), "is the usual lowercase"),
            _ if name.ends_with("normalization") || name == "decimaldigit" => {
                (None, "is left out: other spellings of a word are not found")
            }
            _ => return Err(unsupported(node)),
        };
        self.note_stand_in(format!("the filter {name} {instead}"));
        Ok(filter)
    }
}
