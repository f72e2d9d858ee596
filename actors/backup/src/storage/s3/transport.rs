//! Lies between the library and its HTTP client, and so sees each attempt of a request. It records why attempts fail,
//! has the library repeat all that S3 wants repeated, and hides the keys that the library cannot represent.

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::path::Path as Key;
use quick_xml::Reader;
use quick_xml::events::Event;
use reqwest::{Method, StatusCode};
use ringwork_platform::locks::locked;
use ringwork_server::command::client::printable;
use std::error::Error;
use std::sync::{Arc, Mutex};

/// The errors that ask for a repetition, although their status is 400 or 409.
const PASSING_ERRORS: [&str; 4] =
    ["RequestTimeout", "OperationAborted", "IncompleteBody", "ConditionalRequestConflict"];

/// What has become of the attempts of one request so far.
#[derive(Default)]
pub(super) struct Attempts {
    /// The cause of the last failure.
    pub(super) failure: Option<String>,
    /// Whether that was a refusal which a repetition does not change.
    pub(super) is_denied: bool,
    /// Whether an upload was refused as a bucket with Object Lock refuses one without a checksum.
    pub(super) may_lack_checksum: bool,
}

tokio::task_local! {
    /// The attempts of the request that this task makes.
    pub(super) static ATTEMPTS: Arc<Mutex<Attempts>>;
}

fn record(change: impl FnOnce(&mut Attempts)) {
    let recorded = ATTEMPTS.try_with(|attempts| change(&mut locked(attempts)));
    debug_assert!(recorded.is_ok(), "each request runs in the scope of its attempts");
}

/// The innermost cause says whether it was the name, the connection or the certificate.
pub(super) fn innermost_cause(error: &dyn Error) -> String {
    std::iter::successors(error.source(), |cause| (*cause).source())
        .last()
        .map_or_else(|| error.to_string(), ToString::to_string)
}

/// The text of the first element with this name.
fn text_of(xml: &str, name: &str) -> Option<String> {
    let mut reader = Reader::from_str(xml);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) if tag.local_name().into_inner() == name => {
                return Some(
                    quick_xml::escape::unescape(&reader.read_text(tag.name()).ok()?).ok()?.into_owned(),
                );
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

/// Whether an entry of a listing could be one of ours. A key such as `a//b` would fail the whole listing, and the
/// folder marker `a/` would pass for the file `a`.
fn is_usable(entry: &str, is_folder: bool) -> bool {
    let Some(key) = text_of(entry, if is_folder { "Prefix" } else { "Key" }) else { return false };
    let name = if is_folder { key.strip_suffix('/').unwrap_or(&key) } else { &key };

    !name.is_empty() && Key::parse(name).is_ok_and(|parsed| parsed.as_ref() == name)
}

/// `None` if it is no XML, which the library then reports.
fn without_unusable_keys(listing: &str) -> Option<String> {
    let mut reader = Reader::from_str(listing);
    let mut kept = String::with_capacity(listing.len());
    let mut kept_until = 0;

    loop {
        let start = reader.buffer_position() as usize;
        let tag = match reader.read_event().ok()? {
            Event::Start(tag) => tag,
            Event::Eof => return Some(kept + listing.get(kept_until..)?),
            _ => continue,
        };
        let is_folder = match tag.local_name().into_inner() {
            "Contents" => false,
            "CommonPrefixes" => true,
            _ => continue,
        };

        reader.read_to_end(tag.name()).ok()?;
        let end = reader.buffer_position() as usize;
        if !is_usable(listing.get(start..end)?, is_folder) {
            kept += listing.get(kept_until..start)?;
            kept_until = end;
        }
    }
}

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Transport(HttpClient);

impl Transport {
    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_upload = request.method() == Method::PUT;
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));

        let answer = self.0.execute(request).await?;
        if answer.status().is_success() && !is_listing {
            return Ok(answer);
        }

        let (mut head, body) = answer.into_parts();
        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body);
        if head.status.is_success() {
            let listing = without_unusable_keys(&text).map_or_else(|| body.clone(), Into::into);
            return Ok(HttpResponse::from_parts(head, listing.into()));
        }

        let code = text_of(&text, "Code").unwrap_or_default();
        let may_pass = PASSING_ERRORS.contains(&code.as_str());
        record(|attempts| {
            attempts.is_denied =
                [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN].contains(&head.status) && !may_pass;
            attempts.failure = Some(printable(format!("{} {code:.60}", head.status).trim_end()).into_owned());
            attempts.may_lack_checksum =
                is_upload && ["InvalidRequest", "MissingContentMD5"].contains(&code.as_str());
        });

        if may_pass {
            head.status = StatusCode::SERVICE_UNAVAILABLE;
        }
        Ok(HttpResponse::from_parts(head, body.clone().into()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.attempt(request).await.map_err(|error| {
            record(|attempts| {
                *attempts = Attempts { failure: Some(innermost_cause(&error)), ..Attempts::default() }
            });

            // The library repeats only these kinds for every method. All our requests are safe to repeat.
            match error.kind() {
                HttpErrorKind::Connect | HttpErrorKind::Request | HttpErrorKind::InvalidRequest => error,
                _ => HttpError::new(HttpErrorKind::Request, error),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_keeps_only_the_keys_that_could_be_ours() {
        let file = |key: &str| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>");
        let folder = |key: &str| format!("<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>");
        let listing = |entries: &[String]| {
            format!(
                "<ListBucketResult><Prefix>a/</Prefix>{}<Next>a//</Next></ListBucketResult>",
                entries.concat()
            )
        };
        let own = [file("a/b"), file("a/bänk &amp; co"), folder("a/c/")];
        let files = ["a/", "a//b", "/a/b", "a/../b", "a/b&#10;", "a/b&#x0;", "a/b\t"].map(file);
        let folders = ["a//", "/", "a/./"].map(folder);

        let all = [&files[..], &own[..1], &folders, &own[1..], &files].concat();
        assert_eq!(without_unusable_keys(&listing(&all)), Some(listing(&own)));
        assert_eq!(without_unusable_keys("<ListBucketResult><Contents><Key>cut"), None);
    }
}
