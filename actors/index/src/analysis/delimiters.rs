//! Splits words such as `Wi-Fi` and `PowerShot500` into parts, and joins the parts again as the schema says.

use super::Word;
use ringwork_search::schema::analyzer::Delimiters;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Lower,
    Upper,
    Digit,
    Other,
}

fn class_of(letter: char) -> Class {
    match letter {
        _ if letter.is_uppercase() => Class::Upper,
        _ if letter.is_alphabetic() => Class::Lower,
        _ if letter.is_numeric() => Class::Digit,
        _ => Class::Other,
    }
}

/// The beginning and end of each part of a word, and whether it is a number.
fn parts(text: &str, rules: &Delimiters) -> Vec<(usize, usize, bool)> {
    let (mut parts, mut before) = (Vec::<(usize, usize, bool)>::new(), Class::Other);
    for (at, letter) in text.char_indices() {
        let class = class_of(letter);
        let is_new = match (before, class) {
            (Class::Other, _) => true,
            (Class::Lower, Class::Upper) => rules.splits_on_case,
            _ => (before == Class::Digit) != (class == Class::Digit) && rules.splits_on_digits,
        };
        match parts.last_mut() {
            _ if class == Class::Other => {}
            Some(part) if !is_new => part.1 = at + letter.len_utf8(),
            _ => parts.push((at, at + letter.len_utf8(), class == Class::Digit)),
        }
        before = class;
    }

    let is_possessive = |&(begins, ends, _): &(usize, usize, bool)| {
        let owner =
            text[..begins].strip_suffix('\'').is_some_and(|owner| owner.ends_with(char::is_alphabetic));
        owner
            && text[begins..ends].eq_ignore_ascii_case("s")
            && !text[ends..].starts_with(char::is_alphanumeric)
    };
    parts.retain(|part| !(rules.drops_possessive && is_possessive(part)));
    parts
}

/// The words that one word becomes, each with the first and the last of its parts.
fn pieces(word: &Word, rules: &Delimiters) -> Vec<(usize, usize, Word)> {
    let parts = parts(&word.text, rules);
    let piece = |from: usize, to: usize| {
        let text = parts[from..=to].iter().map(|(begins, ends, _)| &word.text[*begins..*ends]).collect();
        let is_unchanged = word.ends - word.begins == word.text.len();
        let (begins, ends) = match is_unchanged {
            true => (word.begins + parts[from].0, word.begins + parts[to].1),
            false => (word.begins, word.ends),
        };
        (from, to, word.with(text).within(begins, ends))
    };

    let (mut pieces, mut from) = (Vec::new(), 0);
    if rules.keeps_original {
        pieces.push((0, parts.len().saturating_sub(1), word.clone()));
    }
    if parts.len() == 1 || rules.joins_all && !parts.is_empty() {
        pieces.push(piece(0, parts.len() - 1));
    }
    for run in parts.chunk_by(|one, other| one.2 == other.2).filter(|_| parts.len() > 1) {
        let (is_joined, is_split) = match run[0].2 {
            true => (rules.joins_numbers, rules.number_parts),
            false => (rules.joins_words, rules.word_parts),
        };
        pieces.extend(is_joined.then(|| piece(from, from + run.len() - 1)));
        pieces.extend((from..from + run.len()).filter(|_| is_split).map(|part| piece(part, part)));
        from += run.len();
    }

    pieces.sort_by_key(|(from, to, _)| (*from, std::cmp::Reverse(*to)));
    pieces.dedup_by(|one, other| (one.0, one.1, &one.2.text) == (other.0, other.1, &other.2.text));
    pieces
}

/// Splits all words. The parts of a word get places of their own, so later words move.
pub(super) fn split(words: Vec<Word>, rules: &Delimiters) -> Vec<Word> {
    let (mut all, mut shift) = (Vec::new(), 0_isize);
    for together in words.chunk_by(|one, other| one.place == other.place) {
        let (place, mut places) = (together[0].place.saturating_add_signed(shift), 0);
        let first = all.len();
        for word in together {
            let pieces = if word.is_protected { vec![(0, 0, word.clone())] } else { pieces(word, rules) };

            // A part that begins no piece takes no place.
            let mut starts: Vec<usize> = pieces.iter().map(|(from, ..)| *from).collect();
            starts.dedup();
            let rank = |part: usize| starts.partition_point(|start| *start < part);
            for (from, to, piece) in pieces {
                let (at, until) = (rank(from), rank(to + 1));
                let length = if until == starts.len() { until - at + word.length - 1 } else { until - at };
                all.push(Word { place: place + at, length, ..piece });
            }
            places = places.max(starts.len());
        }
        all[first..].sort_by_key(|word| word.place);
        shift += places.cast_signed() - 1;
    }
    all
}
