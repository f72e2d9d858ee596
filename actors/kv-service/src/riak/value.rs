//! Parses and validates the headers of a write: the value's metadata, the causal context and the conditions. This does
//! not depend on the bucket, and the store may still refuse the write.

use super::fault::Fault;
use super::link;
use crate::portable;
use actix_web::http::header::{self, HttpDate};
use actix_web::web::Bytes;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_http::front::plain::Headers;
use ringwork_kv::{Blob, Conditions, Content, IndexEntry, ObjectName, Tags, context};
use std::time::{SystemTime, UNIX_EPOCH};

/// The prefix of user metadata headers.
pub(super) const META: &str = "x-riak-meta-";
/// The prefix of index entry headers.
pub(super) const INDEX: &str = "x-riak-index-";
/// The header with the causal context.
pub(super) const VCLOCK: &str = "x-riak-vclock";
const IF_NOT_MODIFIED: &str = "x-riak-if-not-modified";

fn text<'a>(name: &str, value: &'a [u8]) -> Result<&'a str, Fault> {
    std::str::from_utf8(value)
        .map_err(|_| Fault::bad_request(format!("the header {} is neither ASCII nor UTF-8", shown(name))))
}

/// The text of a header that may occur at most once.
pub(super) fn optional<'a>(headers: Headers<'a>, name: &str) -> Result<Option<&'a str>, Fault> {
    let mut values = headers.get_all(name);
    match (values.next(), values.next()) {
        (Some(value), None) => text(name, value).map(Some),
        (None, _) => Ok(None),
        (Some(_), Some(_)) => Err(twice(name)),
    }
}

fn twice(name: &str) -> Fault {
    Fault::bad_request(format!("the header {} is given twice", shown(name)))
}

/// Truncates a header name for messages, because a client can make it as long as the request head.
fn shown(name: &str) -> &str {
    name.get(..64).unwrap_or(name)
}

/// Parses the value of a write with its metadata.
pub(super) fn content<'a>(headers: impl Into<Headers<'a>>, body: Bytes) -> Result<Content, Fault> {
    let headers = headers.into();
    let is_described = description_bytes(headers)? > 0;
    let named = if is_described { portable::DESCRIBED_TYPE } else { header::CONTENT_TYPE.as_str() };
    let announced = optional(headers, named)?.filter(|text| !text.trim().is_empty());
    let announced = announced.ok_or_else(|| Fault::bad_request("Missing Content-Type request header"))?;
    let (content_type, charset) = media_type(announced);
    let mut content = Content { content_type, charset, ..Content::of(Blob(body)) };
    content.content_encoding = optional(headers, header::CONTENT_ENCODING.as_str())?
        .filter(|text| !text.is_empty())
        .map(str::to_owned);
    for (name, value) in headers.iter().filter(|(name, _)| name.starts_with(['x', 'X'])) {
        let name = &name.to_ascii_lowercase();
        if let Some(entry) = name.strip_prefix(META) {
            if content.metadata.insert(entry.to_owned(), text(name, value)?.to_owned()).is_some() {
                return Err(twice(name));
            }
        } else if let Some(field) = name.strip_prefix(INDEX) {
            let empty_term = (value.is_empty() && field.ends_with("_bin")).then_some(&[][..]);
            for term in terms(value).chain(empty_term) {
                content.indexes.insert(IndexEntry::parse(field, term)?);
            }
        }
    }
    for value in headers.get_all("link") {
        content.links.extend(link::parse(text("link", value)?)?);
    }
    content.check()?;
    Ok(content)
}

/// The length of the JSON that an import puts before the value; 0 if there is none.
pub(super) fn description_bytes(headers: Headers<'_>) -> Result<usize, Fault> {
    // JSON can take six bytes for one.
    let (name, max) = (portable::DESCRIPTION_BYTES, 7 * ringwork_kv::limits::DESCRIPTION_BYTES_MAX);
    let bytes =
        optional(headers, name)?.map_or(Some(0), |text| text.parse().ok()).filter(|bytes| *bytes <= max);
    bytes.ok_or_else(|| Fault::bad_request(format!("{name} must be a number up to {max}")))
}

/// Splits a header into index terms. As in Riak, the separator is a comma followed by white space, so a term may
/// contain a comma.
fn terms(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut is_behind_comma = false;
    let split = text.split(move |letter| {
        let is_end = is_behind_comma && letter.is_ascii_whitespace();
        is_behind_comma = *letter == b',';
        is_end
    });
    let pieces: Vec<&[u8]> = split.collect();
    let last = pieces.len().saturating_sub(1);
    let whole = pieces.into_iter().enumerate().map(move |(place, piece)| match place {
        place if place < last => piece.strip_suffix(b",").unwrap_or(piece),
        _ => piece,
    });
    whole.map(<[u8]>::trim_ascii).filter(|term| !term.is_empty())
}

/// Splits a content type into the media type and the charset.
pub(super) fn media_type(announced: &str) -> (String, Option<String>) {
    let mut charset = None;
    let mut content_type = String::new();
    for (place, part) in announced.split(';').map(str::trim).enumerate() {
        match part.split_once('=') {
            Some((name, value)) if place > 0 && name.trim().eq_ignore_ascii_case("charset") => {
                charset =
                    Some(value.trim().trim_matches('"').to_owned()).filter(|charset| !charset.is_empty());
            }
            _ if part.is_empty() => {}
            _ => {
                if place > 0 {
                    content_type.push_str("; ");
                }
                content_type.push_str(part);
            }
        }
    }
    (content_type, charset)
}

/// The causal context that the client sent, if any.
pub(super) fn seen<'a>(
    headers: impl Into<Headers<'a>>,
    name: &ObjectName,
) -> Result<Option<CausalContext>, Fault> {
    let headers = headers.into();
    let handed = optional(headers, VCLOCK)?.map(str::trim).filter(|text| !text.is_empty());
    Ok(handed.map(|text| context::from_text(text, name)).transpose()?)
}

/// Parses the conditions of a request at the time `now_ms`. An invalid date is ignored, as RFC 9110 requires. So is an
/// `If-Modified-Since` in the future, because the client cannot have read the object at that time.
pub(super) fn conditions<'a>(
    headers: impl Into<Headers<'a>>,
    name: &ObjectName,
    now_ms: u64,
) -> Result<Conditions, Fault> {
    let headers = headers.into();
    let if_not_modified = optional(headers, IF_NOT_MODIFIED)?.map(str::trim);
    let conditions = Conditions {
        if_match: tags(headers, header::IF_MATCH.as_str())?,
        if_none_match: tags(headers, header::IF_NONE_MATCH.as_str())?,
        if_unmodified_since: second(optional(headers, header::IF_UNMODIFIED_SINCE.as_str())?),
        if_modified_since: second(optional(headers, header::IF_MODIFIED_SINCE.as_str())?)
            .filter(|second| *second <= now_ms / 1000),
        if_not_modified: if_not_modified
            .map(|text| context::from_text(text, name))
            .transpose()
            .map_err(|wrong| Fault::bad_request(format!("X-Riak-If-Not-Modified: {wrong}")))?,
    };
    conditions.check()?;
    Ok(conditions)
}

fn tags(headers: Headers<'_>, name: &str) -> Result<Option<Tags>, Fault> {
    let mut found = Vec::new();
    for value in headers.get_all(name) {
        for tag in text(name, value)?.split(',').map(str::trim).filter(|tag| !tag.is_empty()) {
            if tag == "*" {
                return Ok(Some(Tags::Any));
            }
            // Clients that took the tag from a multipart response send it without quotes.
            found.push(tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"').to_owned());
        }
    }
    // An empty `If-Match` must not make a write unconditional.
    let is_given =
        !found.is_empty() || name == header::IF_MATCH.as_str() && headers.get_all(name).next().is_some();
    Ok(is_given.then_some(Tags::OneOf(found)))
}

fn second(date: Option<&str>) -> Option<u64> {
    let date: SystemTime = date?.parse::<HttpDate>().ok()?.into();
    Some(date.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::http::header::HeaderName;
    use actix_web::http::header::{HeaderMap, HeaderValue};
    use proptest::prelude::*;
    use ringwork_kv::IndexTerm;
    use std::str::FromStr;

    const NOW_MS: u64 = 100_999;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            let value = HeaderValue::from_bytes(value.as_bytes()).unwrap();
            headers.append(HeaderName::from_str(name).unwrap(), value);
        }
        headers
    }

    fn read(pairs: &[(&str, &str)]) -> Result<Content, String> {
        content(&headers(pairs), Bytes::from_static(b"v")).map_err(|fault| fault.text)
    }

    fn name() -> ObjectName {
        ObjectName::new("default", b"b", b"k").unwrap()
    }

    #[test]
    fn a_value_is_parsed_with_its_metadata() {
        let content = read(&[
            ("content-type", "application/json; version=2; charset=\"UTF-8\""),
            ("content-encoding", "gzip"),
            ("X-Riak-Meta-Farbe", "grün"),
            ("X-Riak-Index-Age_int", "5, -7,\t5,  "),
            ("X-Riak-Index-mail_bin", "a@b"),
            ("Link", "</buckets/b>; rel=\"up\", </buckets/b/keys/x>; riaktag=\"t\""),
            ("Link", "</buckets/b/keys/y>; riaktag=\"t\""),
        ]);
        let content = content.unwrap();
        assert_eq!(content.content_type, "application/json; version=2");
        assert_eq!(content.charset.as_deref(), Some("UTF-8"));
        assert_eq!(content.content_encoding.as_deref(), Some("gzip"));
        assert_eq!(content.metadata["farbe"], "grün");
        let terms: Vec<_> =
            content.indexes.iter().map(|entry| (entry.field.as_str(), entry.term.clone())).collect();
        let int = |number| ("age_int", IndexTerm::Integer(number));
        assert_eq!(terms, [int(-7), int(5), ("mail_bin", IndexTerm::Binary("a@b".into()))]);
        assert_eq!(content.links.len(), 2);
        assert_eq!(&*content.value, b"v");
    }

    #[test]
    fn a_term_may_have_a_comma() {
        let found =
            |text: &'static str| terms(text.as_bytes()).map(String::from_utf8_lossy).collect::<Vec<_>>();
        for (sent, meant) in [
            ("a,b", vec!["a,b"]),
            ("Berlin,DE, Paris,FR,  Rome", vec!["Berlin,DE", "Paris,FR", "Rome"]),
            ("a b", vec!["a b"]),
            ("a,, b", vec!["a,", "b"]),
            ("a,", vec!["a,"]),
            (", a", vec!["a"]),
            ("", vec![]),
        ] {
            assert_eq!(found(sent), meant, "{sent:?}");
        }
        let refused = read(&[("content-type", "text/plain"), ("x-riak-index-a_int", "1,2")]).unwrap_err();
        assert!(refused.contains("whole numbers"), "{refused}");
    }

    #[test]
    fn a_term_need_not_be_utf8() {
        let mut sent = headers(&[("content-type", "text/plain")]);
        sent.insert(
            HeaderName::from_static("x-riak-index-a_bin"),
            HeaderValue::from_bytes(b"Malm\xf6").unwrap(),
        );
        assert_eq!(content(&sent, Bytes::new()).unwrap().indexes.first().unwrap().term.text(), b"Malm\xf6");
    }

    #[test]
    fn invalid_write_headers_get_specific_errors() {
        let plain = ("content-type", "text/plain");
        assert_eq!(read(&[]), Err("Missing Content-Type request header".into()));
        assert!(read(&[plain, ("x-riak-index-age", "1")]).unwrap_err().contains("_bin or _int"));
        assert!(read(&[plain, ("x-riak-index-age_int", "one")]).unwrap_err().contains("whole numbers"));
        assert!(read(&[plain, ("link", "nonsense")]).unwrap_err().starts_with("Invalid Link header"));
        assert_eq!(read(&[plain, plain]), Err("the header content-type is given twice".into()));
        let doubled = ("x-riak-meta-a", "1");
        assert_eq!(read(&[plain, doubled, doubled]), Err("the header x-riak-meta-a is given twice".into()));
        let latin = HeaderValue::from_bytes(b"gr\xfcn").unwrap();
        let mut wrong = headers(&[plain]);
        wrong.insert(HeaderName::from_static("x-riak-meta-a"), latin);
        assert!(content(&wrong, Bytes::new()).unwrap_err().text.contains("UTF-8"));
    }

    #[test]
    fn a_context_is_accepted_only_for_its_own_object() {
        let text = context::to_text(&CausalContext::new(), &name());
        let handed = headers(&[(VCLOCK, &text)]);
        assert_eq!(seen(&handed, &name()), Ok(Some(CausalContext::new())));
        let other = ObjectName::new("default", b"b", b"other").unwrap();
        assert!(seen(&handed, &other).unwrap_err().text.starts_with("X-Riak-Vclock"));
        assert_eq!(seen(&headers(&[(VCLOCK, "")]), &name()), Ok(None));
        let conditional = headers(&[(IF_NOT_MODIFIED, &text)]);
        assert_eq!(
            conditions(&conditional, &name(), NOW_MS).unwrap().if_not_modified,
            Some(CausalContext::new())
        );
    }

    #[test]
    fn conditions_are_those_of_http() {
        let found = conditions(
            &headers(&[
                ("if-none-match", "*"),
                ("if-match", "\"a\", W/\"b\""),
                ("if-match", "c"),
                ("if-modified-since", "Thu, 01 Jan 1970 00:01:05 GMT"),
                ("if-unmodified-since", "yesterday"),
            ]),
            &name(),
            NOW_MS,
        );
        let found = found.unwrap();
        assert_eq!(found.if_none_match, Some(Tags::Any));
        assert_eq!(found.if_match, Some(Tags::OneOf(vec!["a".into(), "b".into(), "c".into()])));
        assert_eq!((found.if_modified_since, found.if_unmodified_since), (Some(65), None));
        assert!(conditions(&headers(&[("if-match", &"\"x\",".repeat(200))]), &name(), NOW_MS).is_err());
    }

    #[test]
    fn if_modified_since_in_the_future_is_ignored() {
        let since = |second: u64| {
            let date = format!("Thu, 01 Jan 1970 00:01:{second:02} GMT");
            let both = headers(&[("if-modified-since", &date), ("if-unmodified-since", &date)]);
            let found = conditions(&both, &name(), NOW_MS).unwrap();
            (found.if_modified_since, found.if_unmodified_since)
        };
        assert_eq!(since(40), (Some(100), Some(100)));
        // `If-Unmodified-Since` is kept, because the date can come from a node whose clock is ahead.
        assert_eq!(since(41), (None, Some(101)));
    }

    proptest! {
        #[test]
        fn header_parsing_never_panics(media in "[ -~]{0,30}", links in "[ -~]{0,30}", terms in "[ -~]{0,20}") {
            let given = headers(&[("content-type", &media), ("link", &links), ("x-riak-index-a_int", &terms)]);
            let _ = content(&given, Bytes::new());
            let _ = conditions(&headers(&[("if-match", &media), ("if-modified-since", &terms)]), &name(), NOW_MS);
        }
    }
}
