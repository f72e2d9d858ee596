//! Renders an object as the status, headers and body of a response: a single value, siblings, or a deleted object.

use super::accept::Accept;
use super::fault::Fault;
use super::link;
use super::path::Bucket;
use super::value::{INDEX, META, VCLOCK};
use crate::ttl::{self, YEAR_9999_MS};
use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderName, HttpDate};
use actix_web::web::Bytes;
use memchr::memmem;
use ringwork_core::ring::KeyHash;
use ringwork_http::front::plain::{HeaderLines, ResponseParts};
use ringwork_http::percent;
use ringwork_kv::content::DEFAULT_CONTENT_TYPE;
use ringwork_kv::{Content, IndexTerm, Object, ObjectName, Sibling, context};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::{Duration, UNIX_EPOCH};

/// The header that marks a tombstone.
pub(super) const DELETED: &str = "x-riak-deleted";
const SIBLINGS_TEXT: &str = "text/plain";
const SIBLINGS_MULTIPART: &str = "multipart/mixed";

/// An object with the name and bucket by which the client addressed it.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) object: &'a Object,
    pub(super) name: &'a ObjectName,
    pub(super) bucket: &'a Bucket,
}

impl View<'_> {
    fn vclock(&self) -> String {
        context::to_text(&self.object.context(), self.name)
    }

    fn version_headers(&self, tag: Option<String>) -> HeaderLines {
        let mut headers = HeaderLines::default();
        headers.add(VCLOCK, &self.vclock());
        if let Some(tag) = tag {
            headers.add_with("etag", |text| text.extend(["\"", &tag, "\""]));
        }
        headers
    }

    /// The response to a read, or to a write that returns the object. `vtag` selects one sibling.
    pub(super) fn show(&self, accept: &Accept, vtag: Option<&str>) -> Result<ResponseParts, Fault> {
        if self.object.is_dead() {
            return Ok(self.not_found());
        }
        let of_tag = vtag.map(|vtag| self.object.siblings().find(|sibling| sibling.vtag() == vtag));
        let mut siblings = self.object.siblings();
        match (of_tag, siblings.next(), siblings.next()) {
            (Some(None), ..) | (_, None, _) => Err(Fault::not_found()),
            (Some(Some(one)), ..) | (None, Some(one), None) => self.one(&one, accept),
            (None, Some(_), Some(_)) => self.several(accept),
        }
    }

    /// 404, with the causal context where there is a tombstone.
    pub(super) fn not_found(&self) -> ResponseParts {
        let mut headers = HeaderLines::default();
        headers.add("content-type", "text/plain");
        if !self.object.is_empty() {
            headers.add(VCLOCK, &self.vclock());
            headers.add(DELETED, "true");
        }
        ResponseParts { status: StatusCode::NOT_FOUND, headers, body: Bytes::from_static(b"not found\n") }
    }

    /// 304.
    pub(super) fn not_modified(&self) -> ResponseParts {
        let headers = self.version_headers(self.object.etag());
        ResponseParts { status: StatusCode::NOT_MODIFIED, headers, body: Bytes::new() }
    }

    fn one(&self, sibling: &Sibling<'_>, accept: &Accept) -> Result<ResponseParts, Fault> {
        let content = sibling.content;
        if content.deleted {
            return Ok(self.not_found());
        }
        let media_type = media_type(content);
        if !accept.admits(&media_type) {
            return Err(Fault::not_acceptable(&media_type));
        }
        let mut headers = self.version_headers(Some(sibling.vtag()));
        describe(content, self.bucket, &mut headers);
        Ok(ResponseParts { status: StatusCode::OK, headers, body: content.value.0.clone() })
    }

    fn several(&self, accept: &Accept) -> Result<ResponseParts, Fault> {
        let Some(form) = accept.best(&[SIBLINGS_TEXT, SIBLINGS_MULTIPART]) else {
            return Err(Fault::not_acceptable("several siblings, as multipart/mixed or as text/plain"));
        };
        let mut headers = self.version_headers(self.object.etag());
        self.object.last_modified_ms().inspect(|ms| add_last_modified(*ms, &mut headers));
        let body = if form == SIBLINGS_TEXT {
            headers.add("content-type", SIBLINGS_TEXT);
            let mut text = "Siblings:\n".to_owned();
            self.object.sorted_siblings().for_each(|sibling| text.push_str(&(sibling.vtag() + "\n")));
            text.into()
        } else {
            let boundary = self.boundary();
            headers.add("content-type", &format!("{SIBLINGS_MULTIPART}; boundary={boundary}"));
            self.multipart(&boundary)
        };
        Ok(ResponseParts { status: StatusCode::MULTIPLE_CHOICES, headers, body })
    }

    /// A multipart boundary that occurs in no value. The ETag is not secret, so a value can contain it. In that case a
    /// hash of all values is appended, which no value can contain.
    fn boundary(&self) -> String {
        let tag = self.object.etag().unwrap_or_default();
        let within = |value: &[u8]| memmem::find(value, tag.as_bytes()).is_some();
        let values = || self.object.siblings().map(|sibling| &*sibling.content.value);
        if values().any(within) { tag.clone() + &hash_of(&tag, values()) } else { tag }
    }

    /// Builds the body with one allocation and one copy of the values, which together can be as large as a row.
    fn multipart(&self, boundary: &str) -> Bytes {
        let heads: Vec<Vec<u8>> =
            self.object.sorted_siblings().map(|sibling| self.head_of(&sibling)).collect();
        let values = || self.object.sorted_siblings().map(|sibling| &*sibling.content.value);
        let between = boundary.len() + "\r\n--\r\n--".len();
        let bytes: usize =
            heads.iter().map(Vec::len).sum::<usize>() + values().map(<[u8]>::len).sum::<usize>();
        let mut body = Vec::with_capacity(bytes + (heads.len() + 1) * between);
        for (head, value) in heads.iter().zip(values()) {
            body.extend_from_slice(format!("\r\n--{boundary}\r\n").as_bytes());
            body.extend_from_slice(head);
            body.extend_from_slice(value);
        }
        body.extend_from_slice(format!("\r\n--{boundary}--\r\n").as_bytes());
        body.into()
    }

    fn part(&self, sibling: &Sibling<'_>) -> Vec<u8> {
        [&self.head_of(sibling), &*sibling.content.value].concat()
    }

    /// The headers of one sibling in a multipart response.
    fn head_of(&self, sibling: &Sibling<'_>) -> Vec<u8> {
        let content = sibling.content;
        let mut headers = HeaderLines::default();
        describe(content, self.bucket, &mut headers);
        headers.add("etag", &sibling.vtag());
        if content.deleted {
            headers.add(DELETED, "true");
        }
        let lines = headers.iter().map(|(name, value)| format!("{}: {value}\r\n", titled(name)));
        (lines.collect::<String>() + "\r\n").into_bytes()
    }

    /// Renders each sibling as a part of a response with several objects, including its location and causal context.
    pub(super) fn parts(&self) -> Vec<Vec<u8>> {
        let vclock = self.vclock();
        let place = self.bucket.object_path(self.name.key());
        let head = format!("X-Riak-Vclock: {vclock}\r\nLocation: {place}\r\n");
        self.object
            .sorted_siblings()
            .map(|sibling| [head.as_bytes(), &self.part(&sibling)].concat())
            .collect()
    }
}

fn hash_of<'a>(seed: &str, texts: impl Iterator<Item = &'a [u8]>) -> String {
    let hash = texts.fold(KeyHash::of("boundary", seed.as_bytes()), |hash, text| {
        KeyHash::of("boundary", &[hash.0, KeyHash::of("boundary", text).0].concat())
    });
    hash.0.iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

fn body_in_parts(boundary: &str, parts: &[Vec<u8>]) -> Vec<u8> {
    let mut body = Vec::new();
    for part in parts {
        body.extend_from_slice(format!("\r\n--{boundary}\r\n").as_bytes());
        body.extend_from_slice(part);
    }
    body.extend_from_slice(format!("\r\n--{boundary}--\r\n").as_bytes());
    body
}

/// Returns a boundary and a multipart body. The parts must include their headers. The boundary is a hash of the parts,
/// which no part can contain.
pub(super) fn in_parts(parts: &[Vec<u8>]) -> (String, Vec<u8>) {
    let boundary = hash_of("", parts.iter().map(Vec::as_slice));
    let body = body_in_parts(&boundary, parts);
    (boundary, body)
}

fn media_type(content: &Content) -> Cow<'_, str> {
    let content_type = match content.content_type.as_str() {
        "" => DEFAULT_CONTENT_TYPE,
        given => given,
    };
    match &content.charset {
        Some(charset) => format!("{content_type}; charset={charset}").into(),
        None => content_type.into(),
    }
}

/// Adds the headers that describe a value.
fn describe(content: &Content, bucket: &Bucket, headers: &mut HeaderLines) {
    headers.add("content-type", &media_type(content));
    add_last_modified(content.modified.milliseconds(), headers);
    headers.add("link", &link::header(bucket, &content.links));
    content.content_encoding.iter().for_each(|encoding| headers.add("content-encoding", encoding));
    if let Some(end_ms) = content.expires_at_ms() {
        headers.add(ttl::EXPIRES_AT, &ttl::end_text(end_ms));
    }

    // Different names can become the same header, for example `Owner` and `owner`. It then has all their values.
    let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in content.user_metadata() {
        values.entry(header_name(META, name)).or_default().push(value.clone());
    }
    for entry in &content.indexes {
        let term = match &entry.term {
            IndexTerm::Integer(number) => number.to_string(),
            IndexTerm::Binary(term) => String::from_utf8_lossy(term).into_owned(),
        };
        values.entry(header_name(INDEX, &entry.field)).or_default().push(term);
    }
    values.iter().for_each(|(name, values)| headers.add(name, &one_line(&values.join(", "))));
}

/// A name that was not written over HTTP may have characters that a header cannot have. It is percent-encoded then.
fn header_name(prefix: &str, name: &str) -> String {
    // Riak stores the names of metadata with the prefix, so copies from there have it.
    let name = name.strip_prefix("X-Riak-Meta-").unwrap_or(name);
    match HeaderName::from_bytes(name.as_bytes()) {
        Ok(name) => format!("{prefix}{name}"),
        Err(_) => format!("{prefix}{}", percent::encode(name.to_ascii_lowercase().as_bytes())),
    }
}

/// Replaces control characters, so that text that was not written over HTTP cannot inject a header.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn date(ms: u64) -> HttpDate {
    (UNIX_EPOCH + Duration::from_millis(ms.min(YEAR_9999_MS))).into()
}

fn add_last_modified(ms: u64, headers: &mut HeaderLines) {
    headers.add_with("last-modified", |text| _ = write!(text, "{}", date(ms)));
}

/// Converts a header name to title case.
fn titled(name: &str) -> String {
    let title = |word: &str| {
        let mut letters = word.chars();
        letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect::<String>()
    };
    name.split('-').map(title).collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::super::path::Scheme;
    use super::*;
    use actix_web::http::header::{ACCEPT, HeaderMap, HeaderValue};
    use ringwork_core::clock::dotted::CausalContext;
    use ringwork_core::clock::hybrid::HybridTime;
    use ringwork_core::ids::{Dot, ReplicaId};
    use ringwork_kv::{Conflicts, IndexEntry, Link};

    const MULTIPART: &str = "multipart/mixed, application/json, */*;q=0.5";

    fn accept(text: &str) -> Accept {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_str(text).unwrap());
        Accept::of(&headers)
    }

    fn object(contents: Vec<Content>) -> Object {
        let mut object = Object::new();
        for (content, counter) in contents.into_iter().zip(1..) {
            let dot = Dot { actor: ReplicaId(1), counter };
            assert!(object.put(content, &CausalContext::new(), dot, Conflicts::Siblings));
        }
        object
    }

    fn show(object: &Object, accepted: &str, vtag: Option<&str>) -> Result<ResponseParts, Fault> {
        let name = ObjectName::new("default", b"b", b"k").unwrap();
        let bucket = Bucket { scheme: Scheme::Buckets, bucket_type: "default".into(), name: b"b".to_vec() };
        View { object, name: &name, bucket: &bucket }.show(&accept(accepted), vtag)
    }

    fn header<'a>(shown: &'a ResponseParts, name: &str) -> Option<&'a str> {
        let mut found = shown.headers.iter().filter(|(known, _)| *known == name);
        let value = found.next().map(|(_, value)| value);
        assert!(found.next().is_none(), "{name} stands twice");
        value
    }

    fn text(value: &str, ms: u64) -> Content {
        let modified = HybridTime::at_ms(ms);
        Content { content_type: "text/plain".into(), modified, ..Content::of(value) }
    }

    #[test]
    fn a_single_value_is_rendered_with_its_metadata() {
        let mut content = text("v", 1_000_000_065_500);
        content.charset = Some("utf-8".into());
        content.content_encoding = Some("gzip".into());
        content.metadata.insert("color".into(), "red".into());
        content.metadata.insert("Color".into(), "blue".into());
        content.metadata.insert("ü b:%".into(), "odd".into());
        content.links.push(Link { bucket: "b2".into(), key: "k2".into(), tag: "t".into() });
        for (field, term) in [("age_int", "5"), ("age_int", "-1"), ("a_bin", "x")] {
            content.indexes.insert(IndexEntry::parse(field, term.as_bytes()).unwrap());
        }
        let object = object(vec![content]);
        let shown = show(&object, "*/*", None).unwrap();
        assert_eq!((shown.status.as_u16(), &*shown.body), (200, b"v".as_slice()));
        for (name, value) in [
            ("content-type", "text/plain; charset=utf-8"),
            ("content-encoding", "gzip"),
            ("last-modified", "Sun, 09 Sep 2001 01:47:45 GMT"),
            ("link", "</buckets/b>; rel=\"up\", </buckets/b2/keys/k2>; riaktag=\"t\""),
            ("x-riak-meta-color", "blue, red"),
            ("x-riak-meta-%C3%BC%20b%3A%25", "odd"),
            ("x-riak-index-age_int", "-1, 5"),
            ("x-riak-index-a_bin", "x"),
        ] {
            assert_eq!(header(&shown, name), Some(value), "{name}");
        }
        let tag = object.etag().unwrap();
        assert_eq!(header(&shown, "etag"), Some(format!("\"{tag}\"").as_str()));
        assert!(header(&shown, VCLOCK).is_some());
        assert_eq!(show(&object, "application/json", None).unwrap_err().status.as_u16(), 406);
        assert_eq!(show(&object, "*/*", Some(&tag)).unwrap(), shown);
        assert_eq!(show(&object, "*/*", Some("none")).unwrap_err(), Fault::not_found());
    }

    #[test]
    fn siblings_are_shown_as_parts_or_named() {
        let object = object(vec![text("a", 1), Content::tombstone(), text("b", 3000)]);
        let tags: Vec<String> = object.sorted_siblings().map(|sibling| sibling.vtag()).collect();
        let named = show(&object, "*/*", None).unwrap();
        assert_eq!(named.status.as_u16(), 300);
        let listed: String = tags.iter().map(|tag| format!("{tag}\n")).collect();
        assert_eq!(&*named.body, format!("Siblings:\n{listed}").as_bytes());
        assert_eq!(header(&named, "content-type"), Some("text/plain"));
        assert_eq!(header(&named, "last-modified"), Some("Thu, 01 Jan 1970 00:00:03 GMT"));

        let parts = show(&object, MULTIPART, None).unwrap();
        let boundary = header(&parts, "content-type").unwrap().split_once("boundary=").unwrap().1;
        let body = String::from_utf8(parts.body.to_vec()).unwrap();
        assert!(body.starts_with(&format!("\r\n--{boundary}\r\nContent-Type: ")), "{body}");
        assert!(body.ends_with(&format!("\r\n--{boundary}--\r\n")));
        assert_eq!(body.matches(&format!("\r\n--{boundary}\r\n")).count(), 3);
        assert_eq!(body.matches("X-Riak-Deleted: true\r\n").count(), 1);
        assert!(tags.iter().all(|tag| body.contains(&format!("\r\nEtag: {tag}\r\n"))));
        assert!(body.contains("\r\n\r\na\r\n--") && body.contains("\r\n\r\nb\r\n--"));

        let of = |object: &Object, value: &[u8]| {
            object.siblings().find(|sibling| &*sibling.content.value == value).map(|sibling| sibling.vtag())
        };
        let one = show(&object, "*/*", of(&object, b"a").as_deref()).unwrap();
        assert_eq!((one.status.as_u16(), &*one.body), (200, b"a".as_slice()));
        assert_eq!(show(&object, "application/json", None).unwrap_err().status.as_u16(), 406);
    }

    #[test]
    fn the_boundary_occurs_in_no_value() {
        let tag = object(vec![text("a", 1), text("b", 2)]).etag().unwrap();
        let object = object(vec![text(&format!("--{tag}"), 1), text(&format!("{tag}0"), 2)]);
        assert_eq!(object.etag(), Some(tag.clone()));
        let shown = show(&object, MULTIPART, None).unwrap();
        let boundary = header(&shown, "content-type").unwrap().split_once("boundary=").unwrap().1;
        assert!(boundary.starts_with(&tag) && boundary.len() > tag.len(), "{boundary}");
        let body = String::from_utf8_lossy(&shown.body).into_owned();
        assert_eq!(body.matches(boundary).count(), object.len() + 1, "only between the parts");
    }

    #[test]
    fn a_deleted_object_is_404_with_a_context_until_it_is_buried() {
        let mut dead = object(vec![Content::tombstone()]);
        let shown = show(&dead, "*/*", None).unwrap();
        assert_eq!((shown.status.as_u16(), &*shown.body), (404, b"not found\n".as_slice()));
        assert!(header(&shown, VCLOCK).is_some() && header(&shown, DELETED) == Some("true"));
        dead.bury();
        let shown = show(&dead, "*/*", None).unwrap();
        assert!(
            shown.status.as_u16() == 404
                && header(&shown, VCLOCK).is_none()
                && header(&shown, DELETED).is_none()
        );
        assert_eq!(show(&Object::new(), "*/*", None).unwrap().status.as_u16(), 404);
    }

    #[test]
    fn an_out_of_range_date_is_clamped() {
        assert_eq!(date(u64::MAX).to_string(), "Fri, 01 Jan 9999 00:00:00 GMT");
    }
}
