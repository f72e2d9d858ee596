//! How text becomes words: a tokenizer and its filters, read from an `<analyzer>` of Solr's. The index runs them.

mod stand_ins;
pub(crate) mod word_lists;

pub use word_lists::Synonyms;

use super::{Analysis, Splitter};
use regex::{Regex, RegexBuilder};
use roxmltree::Node;
use std::collections::{BTreeMap, BTreeSet};
use word_lists::Mapping;

/// The longest n-gram.
const GRAM_LETTERS_MAX: usize = 64;
/// The memory of a compiled pattern.
const PATTERN_BYTES_MAX: usize = 256 * 1024;

/// The size of all lists of a schema, each counted for every filter that names it.
const LISTS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// What a pattern counts towards that.
const PATTERN_COUNTED_BYTES: usize = 24 * 1024;

/// Languages of stemmers and stop words: the code, and the name in Solr's filters.
const LANGUAGES: [(&str, &str); 18] = [
    ("ar", "arabic"),
    ("da", "danish"),
    ("de", "german"),
    ("el", "greek"),
    ("en", "english"),
    ("es", "spanish"),
    ("fi", "finnish"),
    ("fr", "french"),
    ("hu", "hungarian"),
    ("it", "italian"),
    ("nl", "dutch"),
    ("no", "norwegian"),
    ("pt", "portuguese"),
    ("ro", "romanian"),
    ("ru", "russian"),
    ("sv", "swedish"),
    ("ta", "tamil"),
    ("tr", "turkish"),
];

/// A tokenizer with its filters.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Analyzer {
    /// Splits the text.
    pub tokenizer: Tokenizer,
    /// Change the words, one filter after the other. Those without an effect are left out.
    pub filters: Vec<Filter>,
}

/// Where words begin and end.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Tokenizer {
    /// As Unicode defines words (UAX #29).
    #[default]
    Standard,
    /// At white space.
    WhiteSpace,
    /// At everything but letters.
    Letters,
    /// The whole text is one word.
    Keyword,
    /// All parts of the text with these lengths.
    Grams(Grams),
    /// A path, and each of its parents.
    Path(char),
    /// At the matches of a pattern.
    Split(Expression),
}

/// Which parts of a word are searched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Grams {
    /// The shortest, in letters.
    pub letters_min: usize,
    /// The longest.
    pub letters_max: usize,
    /// Only beginnings.
    pub is_edge: bool,
    /// A word of another length stays, too.
    pub keeps_original: bool,
}

/// How words such as `Wi-Fi` and `PowerShot500` are split and joined. The fields are the options of Solr's filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Delimiters {
    pub word_parts: bool,
    pub number_parts: bool,
    pub joins_words: bool,
    pub joins_numbers: bool,
    pub joins_all: bool,
    pub splits_on_case: bool,
    pub splits_on_digits: bool,
    pub keeps_original: bool,
    pub drops_possessive: bool,
}

/// A regular expression.
#[derive(Clone, Debug)]
pub struct Expression(Regex);

impl std::ops::Deref for Expression {
    type Target = Regex;

    fn deref(&self) -> &Regex {
        &self.0
    }
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Expression {}

/// A set of words.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WordSet {
    words: BTreeSet<String>,
    ignores_case: bool,
}

impl WordSet {
    fn new(words: impl IntoIterator<Item = impl AsRef<str>>, ignores_case: bool) -> Self {
        let stored = |word: &str| if ignores_case { word.to_lowercase() } else { word.to_owned() };
        Self { words: words.into_iter().map(|word| stored(word.as_ref())).collect(), ignores_case }
    }

    /// Whether it has this word.
    pub fn contains(&self, word: &str) -> bool {
        self.words.contains(word) || self.ignores_case && self.words.contains(&word.to_lowercase())
    }
}

/// A change of words.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Filter {
    /// Turns letters into lower case.
    LowerCase,
    /// Removes accents. With `true`, the word also stays as it is.
    Fold(bool),
    /// Leaves out these words.
    Stop(WordSet),
    /// Leaves out the most frequent words of the language with this code. With `true`, in any case.
    StopLanguage(&'static str, bool),
    /// Keeps these words from stemmers.
    Protect(WordSet),
    /// Snowball's stemmer of the language with this code.
    Stem(&'static str),
    /// Porter's stemmer for English.
    Porter,
    /// Removes the endings of English plurals.
    Singular,
    /// Removes `'s`.
    Possessive,
    /// Removes these articles before an apostrophe.
    Elision(WordSet),
    /// Keeps words with at least and at most so many letters.
    Length(usize, usize),
    /// Removes white space at both ends.
    Trim,
    /// Replaces a word by its parts.
    Grams(Grams),
    /// Splits and joins words.
    Delimiters(Delimiters),
    /// Adds or replaces words.
    Synonyms(Synonyms),
    /// Turns wide Latin letters into usual ones.
    Width,
    /// Makes words of each two Chinese, Japanese or Korean letters. With `true`, of single ones too.
    Bigrams(bool),
    /// Replaces the matches of a pattern: all with 0, or the first ones.
    Replace(Expression, String, usize),
    /// Leaves out a word that is at the same place already.
    Distinct,
    /// Replaces sequences of characters.
    #[doc(hidden)]
    Mapping(Mapping),
}

impl Analyzer {
    /// Whether one word of the text can become very many.
    pub fn makes_grams(&self) -> bool {
        matches!(self.tokenizer, Tokenizer::Grams(_) | Tokenizer::Path(_))
            || self.filters.iter().any(|filter| matches!(filter, Filter::Grams(_)))
    }

    /// Whether some words mean something else together than alone.
    pub fn joins_words(&self) -> bool {
        self.filters.iter().any(|filter| matches!(filter, Filter::Synonyms(of) if of.words_max() > 1))
    }

    /// What an [`Analysis`] can say of it.
    pub(super) fn summary(&self) -> Analysis {
        let splitter = match self.tokenizer {
            Tokenizer::WhiteSpace => Splitter::WhiteSpace,
            Tokenizer::Keyword => Splitter::Whole,
            _ => Splitter::Words,
        };
        let mut analysis = Analysis { splitter, ..Analysis::default() };
        for filter in &self.filters {
            match filter {
                Filter::LowerCase => analysis.lower_case = true,
                Filter::Fold(_) => analysis.fold = true,
                Filter::StopLanguage(code, _) => analysis.stop_words = Some((*code).to_owned()),
                Filter::Stem(code) => analysis.stems = Some((*code).to_owned()),
                Filter::Porter | Filter::Singular => analysis.stems = Some("en".to_owned()),
                Filter::Length(least, most) => (analysis.letters_min, analysis.letters_max) = (*least, *most),
                _ => {}
            }
        }
        analysis
    }
}

/// Reads analyzers. An error says which part is not supported.
pub(super) struct Reader<'a> {
    /// The `<file>` elements of the schema, by their names.
    files: BTreeMap<&'a str, &'a str>,
    /// What works, but not exactly as in Solr.
    pub(super) notes: BTreeSet<String>,
    /// Whether the type that is being read has a part that earlier releases refused or ignored.
    pub(super) is_newly_supported: bool,
    /// The size of the lists and patterns so far.
    lists_bytes: usize,
}

/// The name of a tokenizer or filter, whether it is given as `solr.StopFilterFactory` or as `stop`.
fn name_of(node: Node<'_, '_>) -> String {
    let name = node.attribute("class").or(node.attribute("name")).unwrap_or_default();
    let name = name.rsplit('.').next().unwrap_or(name).to_ascii_lowercase();
    let ends = ["tokenizerfactory", "tokenfilterfactory", "filterfactory", "analyzer"];
    ends.into_iter().find_map(|end| name.strip_suffix(end)).unwrap_or(&name).to_owned()
}

fn unsupported(node: Node<'_, '_>) -> String {
    let name = node.attribute("class").or(node.attribute("name")).unwrap_or_default();
    format!("the {} {name} is not supported", node.tag_name().name())
}

fn flag(node: Node<'_, '_>, name: &str, otherwise: bool) -> bool {
    node.attribute(name).map_or(otherwise, |value| value == "1" || value.eq_ignore_ascii_case("true"))
}

fn number(node: Node<'_, '_>, name: &str, otherwise: usize) -> Result<usize, String> {
    let parse = |text: &str| text.trim().parse().map_err(|_| format!("{name}={text:?} is not a number"));
    node.attribute(name).map_or(Ok(otherwise), parse)
}

fn refuse_options(node: Node<'_, '_>, options: &[&str]) -> Result<(), String> {
    let given = options.iter().find(|option| node.has_attribute(**option));
    given.map_or(Ok(()), |option| Err(format!("{option} of {} is not supported", name_of(node))))
}

fn grams(node: Node<'_, '_>, is_edge: bool) -> Result<Grams, String> {
    let letters_min = number(node, "minGramSize", 1)?;
    let letters_max = number(node, "maxGramSize", if is_edge { 1 } else { 2 })?;
    if letters_min == 0 || letters_min > letters_max || letters_max > GRAM_LETTERS_MAX {
        return Err(format!(
            "n-grams have 1 to {GRAM_LETTERS_MAX} letters, not {letters_min} to {letters_max}"
        ));
    }
    Ok(Grams { letters_min, letters_max, is_edge, keeps_original: flag(node, "preserveOriginal", false) })
}

fn expression(node: Node<'_, '_>) -> Result<Expression, String> {
    let pattern = node.attribute("pattern").unwrap_or_default();
    let built = RegexBuilder::new(pattern).size_limit(PATTERN_BYTES_MAX).build();
    built.map(Expression).map_err(|_| format!("the pattern {pattern:?} is not supported"))
}

/// The language with which a name begins.
fn language(name: &str) -> Option<&'static str> {
    LANGUAGES.iter().find(|(_, known)| name.starts_with(known)).map(|(code, _)| *code)
}

impl<'a> Reader<'a> {
    pub(super) fn new(files: BTreeMap<&'a str, &'a str>) -> Self {
        Self { files, notes: BTreeSet::new(), is_newly_supported: false, lists_bytes: 0 }
    }

    pub(super) fn check_room(&self) -> Result<(), String> {
        match self.lists_bytes {
            0..=LISTS_BYTES_MAX => Ok(()),
            _ => Err(format!("the lists and patterns of all filters take more than {LISTS_BYTES_MAX} bytes")),
        }
    }

    pub(super) fn analyzer(&mut self, node: Node<'_, '_>) -> Result<Analyzer, String> {
        if node.has_attribute("class") {
            let (tokenizer, filters) = match name_of(node).as_str() {
                "whitespace" => (Tokenizer::WhiteSpace, Vec::new()),
                "keyword" => (Tokenizer::Keyword, Vec::new()),
                "standard" => (Tokenizer::Standard, vec![Filter::LowerCase]),
                "simple" => (Tokenizer::Letters, vec![Filter::LowerCase]),
                _ => return Err(unsupported(node)),
            };
            return Ok(Analyzer { tokenizer, filters });
        }

        let mut analyzer = Analyzer::default();
        for part in node.children().filter(Node::is_element) {
            self.lists_bytes += if part.has_attribute("pattern") { PATTERN_COUNTED_BYTES } else { 0 };
            self.check_room()?;

            match part.tag_name().name() {
                // A second one would multiply the length of a word again.
                "charFilter" if analyzer.filters.is_empty() => {
                    analyzer.filters.extend(self.character_filter(part)?)
                }
                "tokenizer" => analyzer.tokenizer = self.tokenizer(part)?,
                // Drupal writes this for an analyzer without filters.
                "filters" if !part.has_children() => self.is_newly_supported = true,
                "filter" => {
                    analyzer.filters.extend(self.preparation(part));
                    analyzer.filters.extend(self.filter(part)?);
                }
                _ => return Err(unsupported(part)),
            }
        }
        Ok(analyzer)
    }

    fn tokenizer(&mut self, node: Node<'_, '_>) -> Result<Tokenizer, String> {
        Ok(match name_of(node).as_str() {
            "standard" => Tokenizer::Standard,
            name @ ("classic" | "uax29urlemail") => {
                self.notes.insert(format!("the tokenizer {name} splits as the standard one"));
                Tokenizer::Standard
            }
            name @ ("icu" | "thai" | "japanese" | "korean" | "hmmchinese") => {
                self.note_stand_in(format!(
                    "the tokenizer {name} splits as the standard one, without a dictionary"
                ));
                Tokenizer::Standard
            }
            "whitespace" => Tokenizer::WhiteSpace,
            "letter" => Tokenizer::Letters,
            "keyword" => Tokenizer::Keyword,
            "ngram" => Tokenizer::Grams(grams(node, false)?),
            "edgengram" => Tokenizer::Grams(grams(node, true)?),
            "pathhierarchy" => {
                refuse_options(node, &["replace", "reverse", "skip"])?;
                Tokenizer::Path(
                    node.attribute("delimiter").and_then(|text| text.chars().next()).unwrap_or('/'),
                )
            }
            "pattern" if node.attribute("group").is_none_or(|group| group == "-1") => {
                Tokenizer::Split(expression(node)?)
            }
            _ => return Err(unsupported(node)),
        })
    }

    /// `None` for a filter without an effect.
    fn filter(&mut self, node: Node<'_, '_>) -> Result<Option<Filter>, String> {
        let name = name_of(node);
        Ok(Some(match name.as_str() {
            "lowercase" => Filter::LowerCase,
            "asciifolding" => Filter::Fold(flag(node, "preserveOriginal", false)),
            "stop" => return Ok(self.stop_words(node)),
            "keywordmarker" => {
                refuse_options(node, &["pattern"])?;
                return Ok(self.words(node, "protected").map(Filter::Protect));
            }
            "elision" => Filter::Elision(self.articles(node)),
            "porterstem" => Filter::Porter,
            "englishminimalstem" => Filter::Singular,
            "englishpossessive" => Filter::Possessive,
            "snowballporter" => match node.attribute("language").unwrap_or("English").to_lowercase() {
                name if name == "porter" => Filter::Porter,
                name => return Ok(language(&name).map(Filter::Stem).or_else(|| self.nearest_stemmer(&name))),
            },
            "length" => Filter::Length(number(node, "min", 0)?, number(node, "max", usize::MAX)?),
            "trim" => Filter::Trim,
            "ngram" => Filter::Grams(grams(node, false)?),
            "edgengram" => Filter::Grams(grams(node, true)?),
            "worddelimiter" | "worddelimitergraph" => Filter::Delimiters(delimiters(node)),
            "synonym" | "synonymgraph" => {
                let lines = self.file(node, "synonyms").join("\n");
                let read =
                    Synonyms::read(&lines, flag(node, "expand", true), flag(node, "ignoreCase", false))?;
                return Ok((read.words_max() > 0).then_some(Filter::Synonyms(read)));
            }
            "cjkwidth" => Filter::Width,
            "cjkbigram" => {
                self.note_scripts(node);
                Filter::Bigrams(flag(node, "outputUnigrams", false))
            }
            "patternreplace" => {
                let most = usize::from(node.attribute("replace") == Some("first"));
                Filter::Replace(expression(node)?, replacement(node), most)
            }
            "removeduplicates" => Filter::Distinct,
            // They only help Lucene to store or to find the same words.
            "flattengraph" | "reversedwildcard" => return Ok(None),
            _ => return self.similar_filter(node, &name),
        }))
    }

    /// Filters for a language whose work Snowball's stemmers do in their own way.
    fn similar_filter(&mut self, node: Node<'_, '_>, name: &str) -> Result<Option<Filter>, String> {
        let language = language(name).or((name == "kstem").then_some("en"));
        let (filter, instead) = match language {
            Some(code) if name.ends_with("stem") => (Some(Filter::Stem(code)), "is Snowball's stemmer"),
            Some(_) if name.ends_with("lowercase") => (Some(Filter::LowerCase), "is the usual lowercase"),
            Some(_) if name.ends_with("normalization") => (None, "is left to the stemmer"),
            None if name == "stemmeroverride" => (None, "is left out"),
            _ => return self.stand_in(node, name),
        };
        self.notes.insert(format!("the filter {name} {instead}"));
        Ok(filter)
    }

    /// The files that an attribute names. A missing one counts as empty.
    fn file(&mut self, node: Node<'_, '_>, attribute: &str) -> Vec<&'a str> {
        let names = node.attribute(attribute).into_iter().flat_map(|names| names.split(',')).map(str::trim);
        let read = |name: &str| {
            let text = self.files.get(name).copied();
            if text.is_none() {
                self.notes.insert(format!("the schema has no <file name={name:?}>, so that list is empty"));
            }
            self.lists_bytes += text.map_or(0, str::len);
            text.filter(|_| self.lists_bytes <= LISTS_BYTES_MAX)
        };
        names.filter_map(read).collect()
    }

    fn words(&mut self, node: Node<'_, '_>, attribute: &str) -> Option<WordSet> {
        let is_snowball = node.attribute("format") == Some("snowball");
        let files = self.file(node, attribute).into_iter();
        let words = files.flat_map(|text| word_lists::words(text, is_snowball));
        Some(WordSet::new(words, flag(node, "ignoreCase", false))).filter(|set| !set.words.is_empty())
    }

    /// `lang/stopwords_de.txt` and the like are known without their files.
    fn stop_words(&mut self, node: Node<'_, '_>) -> Option<Filter> {
        let file = node.attribute("words").unwrap_or("stopwords_en.txt");
        let code = file.rsplit('_').next().and_then(|end| end.strip_suffix(".txt"));
        match LANGUAGES.iter().find(|(known, _)| Some(*known) == code && !self.files.contains_key(file)) {
            Some((code, _)) => Some(Filter::StopLanguage(code, flag(node, "ignoreCase", false))),
            None => self.words(node, "words").map(Filter::Stop),
        }
    }

    fn articles(&mut self, node: Node<'_, '_>) -> WordSet {
        let french = ["l", "m", "t", "qu", "n", "s", "j", "d", "c", "jusqu", "quoiqu", "lorsqu", "puisqu"];
        let file = node.attribute("articles");
        if file.is_none_or(|file| file.ends_with("_fr.txt") && !self.files.contains_key(file)) {
            return WordSet::new(french, true);
        }
        self.words(node, "articles").unwrap_or_else(|| WordSet::new(&french[..0], false))
    }
}

fn delimiters(node: Node<'_, '_>) -> Delimiters {
    Delimiters {
        word_parts: flag(node, "generateWordParts", true),
        number_parts: flag(node, "generateNumberParts", true),
        joins_words: flag(node, "catenateWords", false),
        joins_numbers: flag(node, "catenateNumbers", false),
        joins_all: flag(node, "catenateAll", false),
        splits_on_case: flag(node, "splitOnCaseChange", true),
        splits_on_digits: flag(node, "splitOnNumerics", true),
        keeps_original: flag(node, "preserveOriginal", false),
        drops_possessive: flag(node, "stemEnglishPossessive", true),
    }
}

/// Java reads `$1x` as the first group and a letter.
fn replacement(node: Node<'_, '_>) -> String {
    let text = node.attribute("replacement").unwrap_or_default().to_owned();
    (0..10).fold(text, |text, group| text.replace(&format!("${group}"), &format!("${{{group}}}")))
}
