//! Tells a whole answer from one that has broken off. awc ends a body without an error when the other side closes the
//! connection, and half a page of rows can look like a whole one.

use actix_web::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap};
use ringwork_http::front::length::ASK_FOR_LENGTH;

/// The error says how much has arrived of a body that is shorter than its headers announce.
pub(crate) fn check(headers: &HeaderMap, body: &[u8]) -> Result<(), String> {
    let of_http = headers.get(CONTENT_LENGTH).filter(|_| !headers.contains_key(CONTENT_ENCODING));
    let announced = headers
        .get(ASK_FOR_LENGTH.0)
        .or(of_http)
        .and_then(|value| value.to_str().ok()?.parse::<usize>().ok());

    match announced.filter(|announced| body.len() < *announced) {
        Some(announced) => Err(format!("it was closed after {} of {announced} bytes", body.len())),
        None => Ok(()),
    }
}
