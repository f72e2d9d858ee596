//! Text as words: runs the tokenizer and the filters that a schema describes. Stemmers, stop words and folding come
//! from tantivy.

mod delimiters;
mod standard;

use ringwork_search::schema::Analyzers;
use ringwork_search::schema::analyzer::{Analyzer, Filter, Grams, Synonyms, Tokenizer};
use standard::StandardWords;
use std::cell::RefCell;
use std::collections::BTreeMap;
use tantivy::tokenizer::{
    AsciiFoldingFilter, Language, RawTokenizer, Stemmer, StopWordFilter, TextAnalyzer, Token, TokenStream,
};

/// A word of a text.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Word {
    pub(crate) text: String,
    /// Its number in the text. Words that stand for each other have the same.
    pub(crate) place: usize,
    /// The number of places that it takes.
    pub(crate) length: usize,
    /// Where it is written.
    pub(crate) begins: usize,
    pub(crate) ends: usize,
    /// Tells apart the synonyms that stand for the same words; 0 for other words.
    pub(crate) synonym: usize,
    /// Whether it is a later word of a synonym.
    pub(crate) is_inner: bool,
    is_protected: bool,
}

impl Word {
    fn with(&self, text: String) -> Self {
        Self { text, ..*self }
    }

    fn within(self, begins: usize, ends: usize) -> Self {
        Self { begins, ends, ..self }
    }
}

/// The words of a text, in the order of their places.
pub(crate) fn words(analyzer: &Analyzer, text: &str) -> Vec<Word> {
    words_with(analyzer, text, |_| true)
}

/// The same with only some of the filters.
pub(crate) fn words_with(analyzer: &Analyzer, text: &str, is_used: impl Fn(&&Filter) -> bool) -> Vec<Word> {
    let word = |(place, (begins, ends)): (usize, (usize, usize))| {
        let place = if matches!(analyzer.tokenizer, Tokenizer::Path(_)) { 0 } else { place };
        Word { text: text[begins..ends].to_owned(), place, length: 1, begins, ends, ..Word::default() }
    };
    let words = spans(&analyzer.tokenizer, text).into_iter().enumerate().map(word).collect();
    analyzer.filters.iter().filter(is_used).fold(words, filtered)
}

/// A word of a pattern as the words of the field are written. It is neither split nor reduced to its stem.
pub(crate) fn normalised(analyzer: &Analyzer, text: &str) -> String {
    let change = |text: String, filter: &Filter| match filter {
        Filter::LowerCase | Filter::Fold(_) | Filter::Width | Filter::Mapping(_) => {
            changed(&text, filter).unwrap_or(text)
        }
        _ => text,
    };
    analyzer.filters.iter().fold(text.to_owned(), change)
}

fn spans(tokenizer: &Tokenizer, text: &str) -> Vec<(usize, usize)> {
    let span = |part: &str| {
        let begins = part.as_ptr() as usize - text.as_ptr() as usize;
        (!part.is_empty()).then_some((begins, begins + part.len()))
    };
    match tokenizer {
        // As in Java, a space that keeps words together does not split them.
        Tokenizer::WhiteSpace => {
            text.split(|next: char| next.is_whitespace() && next != '\u{a0}').filter_map(span).collect()
        }
        Tokenizer::Letters => text.split(|next: char| !next.is_alphabetic()).filter_map(span).collect(),
        Tokenizer::Keyword => span(text).into_iter().collect(),
        Tokenizer::Grams(rules) => grams(text, rules),
        Tokenizer::Split(pattern) => pattern.split(text).filter_map(span).collect(),
        Tokenizer::Path(separator) => {
            let parents = text.match_indices(*separator).map(|(ends, _)| &text[..ends]);
            parents.take(PATH_PARTS_MAX).chain([text]).filter_map(span).collect()
        }
        _ => StandardWords::of(text).collect(),
    }
}

/// Each parent of a path is a word, so their size grows with the square of their number.
const PATH_PARTS_MAX: usize = 256;

fn grams(text: &str, rules: &Grams) -> Vec<(usize, usize)> {
    let edges: Vec<usize> = text.char_indices().map(|(at, _)| at).chain([text.len()]).collect();
    let from = |first: usize| {
        let edges = &edges;
        (rules.letters_min..=rules.letters_max)
            .map_while(move |count| Some((edges[first], *edges.get(first + count)?)))
    };
    let mut all: Vec<_> = (0..if rules.is_edge { 1 } else { edges.len() }).flat_map(from).collect();
    if rules.keeps_original && !(rules.letters_min..=rules.letters_max).contains(&(edges.len() - 1)) {
        all.push((0, text.len()));
    }
    all
}

fn filtered(mut words: Vec<Word>, filter: &Filter) -> Vec<Word> {
    match filter {
        Filter::Stop(list) => words.retain(|word| !list.contains(&word.text)),
        Filter::StopLanguage(code, ignores_case) => words.retain(|word| {
            let lower = ignores_case.then(|| word.text.to_lowercase());
            through(Part::Stop(code), lower.as_ref().unwrap_or(&word.text)).is_some()
        }),
        Filter::Length(least, most) => {
            words.retain(|word| (*least..=*most).contains(&word.text.chars().count()))
        }
        Filter::Protect(list) => {
            words.iter_mut().for_each(|word| word.is_protected |= list.contains(&word.text))
        }
        Filter::Distinct => {
            let mut seen = std::collections::BTreeSet::new();
            words.retain(|word| seen.insert((word.place, word.text.clone())));
        }
        Filter::Grams(rules) => {
            let parts = |word: Word| {
                grams(&word.text, rules)
                    .into_iter()
                    .map(move |(from, to)| word.with(word.text[from..to].to_owned()))
            };
            return words.into_iter().flat_map(parts).collect();
        }
        Filter::Fold(true) => {
            let both = |word: Word| {
                let folded = changed(&word.text, filter).filter(|folded| *folded != word.text);
                folded.map(|folded| word.with(folded)).into_iter().chain([word])
            };
            return words.into_iter().flat_map(both).collect();
        }
        Filter::Delimiters(rules) => return delimiters::split(words, rules),
        Filter::Synonyms(rules) => return with_synonyms(&words, rules),
        Filter::Bigrams(keeps_single) => return bigrams(&words, *keeps_single),
        _ => {
            let is_stemmer = matches!(filter, Filter::Stem(_) | Filter::Porter | Filter::Singular);
            for word in words.iter_mut().filter(|word| !(is_stemmer && word.is_protected)) {
                word.text = changed(&word.text, filter).unwrap_or_else(|| std::mem::take(&mut word.text));
            }
        }
    }
    words
}

/// What a filter makes of one word; `None` if it stays.
fn changed(text: &str, filter: &Filter) -> Option<String> {
    match filter {
        Filter::LowerCase => {
            text.contains(|letter| lower(letter) != letter).then(|| text.chars().map(lower).collect())
        }
        Filter::Fold(_) if !text.is_ascii() => through(Part::Fold, text),
        Filter::Stem(code) => through(Part::Stem(code), text),
        Filter::Porter if text.len() > 2 => {
            Some(frostem::Stemmer::new(frostem::Algorithm::Porter).stem(text).into_owned())
        }
        Filter::Singular => singular(text),
        Filter::Possessive => {
            Some(text.strip_suffix(['s', 'S'])?.strip_suffix(['\'', '’', '＇'])?.to_owned())
        }
        Filter::Elision(articles) => text
            .split_once(['\'', '’'])
            .filter(|(article, _)| articles.contains(article))
            .map(|(_, rest)| rest.to_owned()),
        Filter::Mapping(mapping) => Some(mapping.apply(text)),
        Filter::Trim => Some(text.trim().to_owned()),
        Filter::Width => {
            let narrow = |letter| match letter {
                '！'..='～' => char::from_u32(u32::from(letter) - 0xfee0).unwrap_or(letter),
                _ => letter,
            };
            Some(text.chars().map(narrow).collect())
        }
        Filter::Replace(pattern, with, most) => Some(pattern.replacen(text, *most, with).into_owned()),
        _ => None,
    }
}

/// One letter for one, as in Lucene.
fn lower(letter: char) -> char {
    letter.to_lowercase().next().unwrap_or(letter)
}

/// Harman's rules for English plurals.
fn singular(text: &str) -> Option<String> {
    let stem = text.strip_suffix('s').filter(|stem| stem.len() >= 2 && !stem.ends_with(['u', 's']))?;
    match stem.strip_suffix("ie").filter(|root| !root.is_empty() && !root.ends_with(['a', 'e'])) {
        Some(root) => Some(format!("{root}y")),
        None if stem.strip_suffix('e').is_some_and(|root| root.ends_with(['i', 'a', 'o', 'e'])) => None,
        None => Some(stem.to_owned()),
    }
}

fn with_synonyms(words: &[Word], rules: &Synonyms) -> Vec<Word> {
    let (mut all, mut shift, mut rest) = (Vec::new(), 0_isize, words);
    while let Some(first) = rest.first() {
        let place = first.place.saturating_add_signed(shift);
        let Some((count, phrases)) = rules.longest(rest.iter().map(|word| word.text.as_str())) else {
            all.push(Word { place, ..first.clone() });
            rest = &rest[1..];
            continue;
        };

        // The last word of a shorter phrase takes the places that are left.
        let (last, places) = (&rest[count - 1], phrases.iter().map(Vec::len).max().unwrap_or(1));
        for at in 0..places {
            for (synonym, phrase) in (1..).zip(phrases).filter(|(_, phrase)| at < phrase.len()) {
                let length = if at + 1 == phrase.len() { places - at } else { 1 };
                let word = first.with(phrase[at].clone()).within(first.begins, last.ends);
                all.push(Word { place: place + at, length, synonym, is_inner: at > 0, ..word });
            }
        }
        shift += places.cast_signed() - (last.place + 1 - first.place).cast_signed();
        rest = &rest[count..];
    }
    all
}

fn bigrams(words: &[Word], keeps_single: bool) -> Vec<Word> {
    let is_cjk = |word: &Word| {
        let is_it = |letter| {
            matches!(
                u32::from(letter),
                0x1100..=0x11ff | 0x3040..=0x9fff | 0xac00..=0xd7af | 0xf900..=0xfaff | 0x20000..=0x3ffff
            )
        };
        word.text.starts_with(is_it) && word.text.len() == word.ends - word.begins
    };

    let (mut all, mut shift) = (Vec::new(), 0_isize);
    for run in words.chunk_by(|one, other| is_cjk(one) && is_cjk(other) && one.ends == other.begins) {
        let (first, place) = (&run[0], run[0].place.saturating_add_signed(shift));
        let text: String = run.iter().map(|word| word.text.as_str()).collect();
        let edges: Vec<usize> = text.char_indices().map(|(at, _)| at).chain([text.len()]).collect();
        if !is_cjk(first) || edges.len() == 2 {
            all.push(Word { place, ..first.clone() });
            continue;
        }

        let places = edges.len() - if keeps_single { 1 } else { 2 };
        for at in 0..places {
            for to in edges.iter().skip(at + 1).take(2).skip(usize::from(!keeps_single)) {
                let word = first
                    .with(text[edges[at]..*to].to_owned())
                    .within(first.begins + edges[at], first.begins + to);
                all.push(Word { place: place + at, ..word });
            }
        }
        shift += places.cast_signed() - run.len().cast_signed();
    }
    all
}

/// A filter of tantivy's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Fold,
    Stop(&'static str),
    Stem(&'static str),
}

/// What such a filter makes of one word; `None` if it leaves the word out.
fn through(part: Part, word: &str) -> Option<String> {
    thread_local! {
        static PARTS: RefCell<BTreeMap<Part, TextAnalyzer>> = RefCell::default();
    }
    let create = || {
        let whole = TextAnalyzer::builder(RawTokenizer::default());
        match part {
            Part::Fold => whole.filter(AsciiFoldingFilter).build(),
            Part::Stem(code) => {
                whole.filter(Stemmer::new(language(code).unwrap_or(Language::English))).build()
            }
            Part::Stop(code) => {
                let list = language(code).and_then(StopWordFilter::new);
                whole.filter(list.unwrap_or_else(|| StopWordFilter::remove([]))).build()
            }
        }
    };
    PARTS.with_borrow_mut(|parts| {
        let mut stream = parts.entry(part).or_insert_with(create).token_stream(word);
        stream.advance().then(|| std::mem::take(&mut stream.token_mut().text))
    })
}

fn language(code: &str) -> Option<Language> {
    Some(match code {
        "ar" => Language::Arabic,
        "da" => Language::Danish,
        "de" => Language::German,
        "el" => Language::Greek,
        "en" => Language::English,
        "es" => Language::Spanish,
        "fi" => Language::Finnish,
        "fr" => Language::French,
        "hu" => Language::Hungarian,
        "it" => Language::Italian,
        "nl" => Language::Dutch,
        "no" => Language::Norwegian,
        "pt" => Language::Portuguese,
        "ro" => Language::Romanian,
        "ru" => Language::Russian,
        "sv" => Language::Swedish,
        "ta" => Language::Tamil,
        "tr" => Language::Turkish,
        _ => return None,
    })
}

/// The words of a value as tantivy indexes them.
pub(crate) struct Tokens<'a> {
    source: Source<'a>,
    token: &'a mut Token,
    /// Tantivy leaves one place between two values by itself.
    first_place: usize,
}

enum Source<'a> {
    /// Most fields have standard words in lower case, which need no list.
    Usual(&'a str, std::iter::Enumerate<StandardWords<'a>>),
    Listed(std::vec::IntoIter<Word>),
}

impl<'a> Tokens<'a> {
    pub(crate) fn of(analyzers: Option<&Analyzers>, text: &'a str, token: &'a mut Token) -> Self {
        let source = match analyzers.map(|analyzers| &analyzers.index) {
            Some(index) if index.tokenizer != Tokenizer::Standard || index.filters != [Filter::LowerCase] => {
                Source::Listed(words(index, text).into_iter())
            }
            _ => Source::Usual(text, StandardWords::of(text).enumerate()),
        };
        token.reset();
        Self { source, token, first_place: analyzers.map_or(0, |analyzers| analyzers.gap.saturating_sub(1)) }
    }
}

impl TokenStream for Tokens<'_> {
    fn advance(&mut self) -> bool {
        let token = &mut *self.token;
        match &mut self.source {
            Source::Usual(text, spans) => {
                let Some((place, (begins, ends))) = spans.next() else { return false };
                let word = &text[begins..ends];
                token.text.clear();
                if word.is_ascii() {
                    token.text.push_str(word);
                    token.text.make_ascii_lowercase();
                } else {
                    token.text.extend(word.chars().map(lower));
                }
                token.position = self.first_place + place;
            }
            Source::Listed(words) => {
                let Some(word) = words.next() else { return false };
                (token.text, token.position) = (word.text, self.first_place + word.place);
            }
        }
        true
    }

    fn token(&self) -> &Token {
        self.token
    }

    fn token_mut(&mut self) -> &mut Token {
        self.token
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_search::schema::Schema;

    /// Each word with its place, after a tokenizer and filters such as `stop words="list"`.
    fn analysed(parts: &str, text: &str) -> String {
        let part = |(at, part): (usize, &str)| {
            let (name, options) = part.split_once(' ').unwrap_or((part, ""));
            let tag = if name == "mapping" { "charFilter" } else { ["tokenizer", "filter"][at.min(1)] };
            format!("<{tag} name='{name}' {options}/>")
        };
        let parts: String = parts.split(", ").enumerate().map(part).collect();
        let schema = Schema::from_xml(&format!(
            "<schema><fieldType name='s' class='StrField'/><field name='id' type='s'/><field name='t' type='t'/>
             <fieldType name='t' class='TextField'><analyzer>{parts}</analyzer></fieldType>
             <file name='list'>tv, telly\nnew york => nyc, big apple</file><file name='kept'>e-mails</file>
             <file name='map'>\"\\u00e4\" => \"ae\"\n\"c\" => \"k\"\n\"ch\" => \"\"</file></schema>"
        ));
        let analyzers = schema.unwrap().field("t").unwrap().analyzers.clone().unwrap();
        let shown =
            words(&analyzers.index, text).into_iter().map(|word| format!("{}{}", word.place, word.text));
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn text_is_split_as_the_schema_says() {
        for (parts, text, expected) in [
            (
                "standard, lowercase",
                "O'Neil's Wi-Fi, 3.5 – 東京 タワー 😀",
                "0o'neil's 1wi 2fi 33.5 4東 5京 6タワー 7😀",
            ),
            ("standard, lowercase, stop, porterStem", "The runners of the races", "1runner 4race"),
            ("standard, englishPossessive, englishMinimalStem", "dog's ponies bus", "0dog 1pony 2bus"),
            ("keyword, asciiFolding", "Café au lait", "0Cafe au lait"),
            ("whitespace, length min='2' max='3'", "a bc def ghij", "1bc 2def"),
            ("whitespace, edgeNGram minGramSize='2' maxGramSize='3'", "a rust", "1ru 1rus"),
            ("keyword, nGram minGramSize='3' maxGramSize='3'", "rust", "0rus 0ust"),
            ("whitespace, wordDelimiterGraph catenateWords='1'", "Wi-Fi's - SD500", "0WiFi 0Wi 1Fi 2SD 3500"),
            ("whitespace, synonymGraph synonyms='list'", "new york tv", "0nyc 0big 1apple 2tv 2telly"),
            ("standard, cjkWidth, cjkBigram", "東京都 Ａ 都", "0東京 1京都 2A 3都"),
            ("icu, icuFolding", "Dvořák’s CAFE\u{301}", "0dvorak's 1cafe"),
            ("standard, mapping mapping='map'", "cäche", "0kaee"),
            ("whitespace, wordDelimiterGraph protected='kept'", "e-mails e-books", "0e-mails 1e 2books"),
            ("whitespace, snowballPorter protected='kept'", "e-mails books", "0e-mails 1book"),
            ("whitespace, delimitedPayload, managedStop, czechStem, apostrophe", "a|2.5 b'c", "0a 1b"),
            ("pathHierarchy", "/a/b", "0/a 0/a/b"),
            ("standard, elision, patternReplace pattern='(a)' replacement='$1x'", "l'ami", "0axmi"),
        ] {
            assert_eq!(analysed(parts, text), expected, "{parts}");
        }
    }
}
