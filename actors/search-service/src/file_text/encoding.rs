//! Converts the bytes of a text file to UTF-8.

use super::{FileError, FileText, HEAD_BYTES, unsupported};
use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, ISO_2022_JP, UTF_8};
use std::borrow::Cow;

/// A guess looks at so many bytes, from the first that is not ASCII.
const SAMPLE_BYTES: usize = 64 * 1024;

/// The encoding is that of the byte order mark, of the content type, or the one that markup names. Without any it is
/// guessed.
pub(super) fn decoded<'a>(
    file: &mut FileText,
    bytes: &'a [u8],
    announced: &str,
) -> Result<Cow<'a, str>, FileError> {
    let marked = Encoding::for_bom(bytes).map(|(encoding, _)| encoding);
    let charset = named_after(announced, "charset=");
    if charset.is_none() && announced.contains("charset=") {
        return Err(FileError::Refused(
            "the charset of its content type is not known; send UTF-8".to_owned(),
        ));
    }
    let named = marked.or(charset).or_else(|| declared(bytes));
    let encoding = named.unwrap_or_else(|| guessed(bytes));

    let is_control = |letter: char| matches!(letter, '\0'..='\x08' | '\x0e'..='\x19');
    if encoding.decode(head(bytes)).0.contains(is_control) {
        return Err(unsupported("of another kind, or text in UTF-32 or in UTF-16 without a byte order mark"));
    }

    let (text, _, has_errors) = encoding.decode(bytes);
    if has_errors {
        file.warn(&format!("some bytes are not {} and were replaced", encoding.name()));
    } else if named.is_none() && encoding != UTF_8 {
        file.warn(&format!("the text names no known encoding and was read as {}", encoding.name()));
    }
    Ok(text)
}

fn head(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(HEAD_BYTES)]
}

fn named_after(text: &str, word: &str) -> Option<&'static Encoding> {
    let label = text.split_once(word)?.1.trim_start_matches(['"', '\'', ' ']);
    Encoding::for_label_no_replacement(label.split(['"', '\'', ';', '>', '/', ' ']).next()?.as_bytes())
}

fn declared(bytes: &[u8]) -> Option<&'static Encoding> {
    let head = String::from_utf8_lossy(head(bytes)).to_ascii_lowercase();
    let named = ["encoding=", "charset="].into_iter().find_map(|word| named_after(&head, word));

    // A declaration that can be read as ASCII is not in UTF-16, whatever it says.
    named.filter(|_| head.trim_start().starts_with('<')).map(Encoding::output_encoding)
}

fn guessed(bytes: &[u8]) -> &'static Encoding {
    if bytes.is_ascii() {
        return if memchr::memmem::find(bytes, b"\x1b$B").is_some() { ISO_2022_JP } else { UTF_8 };
    }

    // Other encodings also form letters of UTF-8 by chance, but with many wrong bytes between them.
    let (mut letters, mut errors) = (0, 0);
    for chunk in bytes.utf8_chunks() {
        letters += chunk.valid().chars().filter(|letter| !letter.is_ascii()).count();
        errors += usize::from(!chunk.invalid().is_empty());
    }
    if errors * 2 <= letters {
        return UTF_8;
    }

    // The letters before the first that is not ASCII show which language it is.
    let start = Encoding::ascii_valid_up_to(bytes).saturating_sub(HEAD_BYTES);
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(&bytes[start..bytes.len().min(start + SAMPLE_BYTES)], false);
    detector.guess(None, Utf8Detection::Deny)
}
