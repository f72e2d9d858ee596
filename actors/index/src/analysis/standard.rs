//! Words as Unicode defines them (UAX #29), with the additions of Lucene's standard tokenizer.

use std::iter::Peekable;
use unicode_segmentation::{UWordBoundIndices, UnicodeSegmentation};

/// A longer word is cut into pieces.
const WORD_LETTERS_MAX: usize = 255;

/// The beginnings and ends of the words of a text.
pub(super) struct StandardWords<'a> {
    text: &'a str,
    /// `None` for plain letters, which take a quarter of the time without the tables of Unicode.
    unicode: Option<Peekable<UWordBoundIndices<'a>>>,
    /// What is left of the last word.
    rest: (usize, usize),
}

impl<'a> StandardWords<'a> {
    pub(super) fn of(text: &'a str) -> Self {
        Self {
            text,
            unicode: (!text.is_ascii()).then(|| text.split_word_bound_indices().peekable()),
            rest: (0, 0),
        }
    }

    fn next_word(&mut self) -> Option<(usize, usize)> {
        let Some(parts) = &mut self.unicode else { return next_ascii_word(self.text, self.rest.1) };
        let is_word = |part: &str| part.chars().any(|letter| letter.is_alphanumeric() || is_emoji(letter));
        let (begins, word) = parts.find(|(_, part)| is_word(part))?;

        let mut ends = begins + word.len();
        while let Some((_, part)) =
            parts.next_if(|(_, part)| word.starts_with(has_no_spaces) && part.starts_with(has_no_spaces))
        {
            ends += part.len();
        }
        Some((begins, ends))
    }
}

impl Iterator for StandardWords<'_> {
    type Item = (usize, usize);

    fn next(&mut self) -> Option<(usize, usize)> {
        let (begins, ends) = if self.rest.0 < self.rest.1 { self.rest } else { self.next_word()? };
        let letters = (ends - begins > WORD_LETTERS_MAX)
            .then(|| self.text[begins..ends].char_indices().nth(WORD_LETTERS_MAX));
        self.rest = (letters.flatten().map_or(ends, |(bytes, _)| begins + bytes), ends);
        Some((begins, self.rest.0))
    }
}

fn is_emoji(letter: char) -> bool {
    matches!(u32::from(letter), 0xa9 | 0xae | 0x2122 | 0x231a..=0x231b | 0x23e9..=0x23fa | 0x2600..=0x2705
        | 0x2708..=0x2712 | 0x2714 | 0x2716 | 0x2728 | 0x274c | 0x2753..=0x2757 | 0x2763..=0x2764 | 0x2b50 | 0x2b55
        | 0x1f000..=0x1faff)
}

/// Thai, Lao, Burmese and Khmer, whose words only a dictionary can tell apart.
fn has_no_spaces(letter: char) -> bool {
    matches!(u32::from(letter), 0x0e01..=0x0eff | 0x1000..=0x109f | 0x1780..=0x17ff) && !letter.is_numeric()
}

/// The next word of a text of ASCII characters, from this place on.
fn next_ascii_word(text: &str, from: usize) -> Option<(usize, usize)> {
    let bytes = text.as_bytes();
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let at = |place: usize| bytes.get(place).copied().unwrap_or(b' ');
    let mut begins = from;
    loop {
        begins += bytes.get(begins..)?.iter().position(|byte| is_part(*byte))?;
        let mut ends = begins + 1;
        loop {
            let next = at(ends);
            if is_part(next) {
                ends += 1;
                continue;
            }
            // Some characters belong to a word if they are between two letters, or between two digits.
            let (before, after) = (at(ends - 1), at(ends + 1));
            let joins_letters = matches!(next, b'.' | b'\'' | b':');
            let joins_digits = matches!(next, b'.' | b'\'' | b',' | b';');
            if (joins_letters && before.is_ascii_alphabetic() && after.is_ascii_alphabetic())
                || (joins_digits && before.is_ascii_digit() && after.is_ascii_digit())
            {
                ends += 2;
                continue;
            }
            break;
        }
        if bytes[begins..ends].iter().any(u8::is_ascii_alphanumeric) {
            return Some((begins, ends));
        }
        begins = ends;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_letters_are_split_as_all_others() {
        let mut draw = ringwork_core::module::testing::Draw::from_seed(1);
        for _ in 0..20_000 {
            let letters = b"ab1 2_.,':;-\"\n";
            let text: String =
                (0..draw.below(12)).map(|_| char::from(*draw.pick(letters).unwrap())).collect();
            let mut own = Vec::new();
            while let Some((begins, ends)) = next_ascii_word(&text, own.last().map_or(0, |(_, ends)| *ends)) {
                own.push((begins, ends));
            }
            let theirs: Vec<_> =
                text.unicode_word_indices().map(|(at, word)| (at, at + word.len())).collect();
            assert_eq!(own, theirs, "{text:?}");
        }
    }
}
