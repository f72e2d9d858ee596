//! Tells a whole answer from one that has broken off. awc ends a body without an error when the other side closes the
//! connection, and half a page of rows can look like a whole one.

use actix_web::HttpResponse;
use actix_web::body::{BodySize, MessageBody};
use actix_web::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap};

/// A proxy may replace `Content-Length` with chunks, but passes this header on.
const LENGTH: &str = "x-ringwork-length";

/// An answer whose format does not show where it ends.
pub fn binary_answer(body: impl MessageBody + 'static) -> HttpResponse {
    let mut answer = HttpResponse::Ok();
    if let BodySize::Sized(length_bytes) = body.size() {
        answer.insert_header((LENGTH, length_bytes));
    }

    answer.content_type("application/octet-stream").body(body)
}

/// The error says how much has arrived of a body that is shorter than its headers announce.
pub(crate) fn check(headers: &HeaderMap, body: &[u8]) -> Result<(), String> {
    let of_http = headers.get(CONTENT_LENGTH).filter(|_| !headers.contains_key(CONTENT_ENCODING));
    let announced =
        headers.get(LENGTH).or(of_http).and_then(|value| value.to_str().ok()?.parse::<usize>().ok());

    match announced.filter(|announced| body.len() < *announced) {
        Some(announced) => Err(format!("it was closed after {} of {announced} bytes", body.len())),
        None => Ok(()),
    }
}
