//! Reads the files that filters name: lists of words, and synonyms and mappings in Solr's formats.

use std::collections::BTreeMap;

/// The most phrases on one side of a rule.
const PHRASES_MAX: usize = 64;
/// The most characters on one side of a mapping.
const MAPPED_CHARACTERS_MAX: usize = 16;

/// The words of a list. In Snowball's format a line has several, and `|` begins a comment.
pub(super) fn words(text: &str, is_snowball: bool) -> Vec<&str> {
    let lines = text.lines().map(str::trim);
    if is_snowball {
        return lines
            .flat_map(|line| line.split('|').next().unwrap_or_default().split_whitespace())
            .collect();
    }
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

/// Words that follow each other.
type Phrase = Vec<String>;

/// Which phrases are searched in place of others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Synonyms {
    rules: BTreeMap<Phrase, Vec<Phrase>>,
    ignores_case: bool,
    words_max: usize,
}

impl Synonyms {
    /// Reads lines such as `tv, television` and `colour => color`.
    pub(super) fn read(text: &str, expands: bool, ignores_case: bool) -> Result<Self, String> {
        let mut rules: BTreeMap<Phrase, Vec<Phrase>> = BTreeMap::new();
        for line in words(text, false) {
            let line = if ignores_case { line.to_lowercase() } else { line.to_owned() };
            let (from, to) = match line.split_once("=>") {
                Some((from, to)) => (phrases(from), phrases(to)),
                None if expands => (phrases(&line), phrases(&line)),
                None => (phrases(&line), phrases(&line).into_iter().take(1).collect()),
            };

            for phrase in from {
                let others = rules.entry(phrase).or_default();
                let new: Vec<Phrase> = to.iter().filter(|other| !others.contains(other)).cloned().collect();
                others.extend(new);
                if !(1..=PHRASES_MAX).contains(&others.len()) {
                    let shown: String = line.chars().take(80).collect();
                    return Err(format!("a word has 1 to {PHRASES_MAX} synonyms: {shown}"));
                }
            }
        }
        Ok(Self { words_max: rules.keys().map(Vec::len).max().unwrap_or_default(), rules, ignores_case })
    }

    /// The words of the longest phrase that has synonyms.
    pub fn words_max(&self) -> usize {
        self.words_max
    }

    /// The longest phrase with which these words begin: its number of words, and what stands for it.
    pub fn longest<'a>(&self, words: impl Iterator<Item = &'a str>) -> Option<(usize, &[Vec<String>])> {
        let stored = |word: &str| if self.ignores_case { word.to_lowercase() } else { word.to_owned() };
        let words: Phrase = words.take(self.words_max).map(stored).collect();
        (1..=words.len()).rev().find_map(|count| Some((count, self.rules.get(&words[..count])?.as_slice())))
    }
}

/// A backslash keeps a comma in its phrase.
fn phrases(text: &str) -> Vec<Phrase> {
    let text = text.replace("\\,", "\n");
    let words = |phrase: &str| {
        let words = phrase.split([' ', '\t']).filter(|word| !word.is_empty());
        words.map(|word| word.replace('\n', ",").replace('\\', "")).collect::<Phrase>()
    };
    text.split(',').map(words).filter(|phrase| !phrase.is_empty()).take(PHRASES_MAX + 1).collect()
}

/// Which sequences of characters are replaced by others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mapping {
    rules: BTreeMap<String, String>,
    characters_max: usize,
}

impl Mapping {
    /// Reads lines such as `"\u00e4" => "ae"`; `None` if there are none.
    pub(super) fn read(text: &str) -> Result<Option<Self>, String> {
        let rule = |line: &str| {
            let (from, rest) = quoted(line)?;
            let (to, _) = quoted(rest.trim_start().strip_prefix("=>")?.trim_start())?;
            (!from.is_empty()).then_some((from, to))
        };
        let wrong = |line: &str| {
            let shown: String = line.chars().take(80).collect();
            format!(
                "a mapping is \"a\" => \"b\", with up to {MAPPED_CHARACTERS_MAX} characters on each side: {shown}"
            )
        };

        let rules = words(text, false).into_iter().map(|line| rule(line).ok_or_else(|| wrong(line)));
        let rules: BTreeMap<String, String> = rules.collect::<Result<_, _>>()?;
        let characters_max = rules.keys().map(|from| from.chars().count()).max();
        Ok(characters_max.map(|characters_max| Self { rules, characters_max }))
    }

    /// A text with the longest sequence replaced at each place.
    pub fn apply(&self, mut text: &str) -> String {
        let mut mapped = String::with_capacity(text.len());
        while let Some(first) = text.chars().next() {
            let ends =
                text.char_indices().map(|(at, letter)| at + letter.len_utf8()).take(self.characters_max);
            let longest = ends.filter_map(|end| Some((end, self.rules.get(&text[..end])?.as_str()))).last();
            let (end, to) = longest.unwrap_or((first.len_utf8(), &text[..first.len_utf8()]));
            mapped.push_str(to);
            text = &text[end..];
        }
        mapped
    }
}

/// The text between the quotes with which `text` begins, and what follows them.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut letters = text.strip_prefix('"')?.chars();
    let mut units = Vec::new();
    while units.len() <= MAPPED_CHARACTERS_MAX {
        let letter = match letters.next()? {
            '"' => return Some((String::from_utf16(&units).ok()?, letters.as_str())),
            '\\' => match letters.next()? {
                'u' | 'U' => {
                    units.push(u16::from_str_radix(&String::from_iter(letters.by_ref().take(4)), 16).ok()?);
                    continue;
                }
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            },
            other => other,
        };
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    None
}
