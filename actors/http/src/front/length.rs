//! The length of an answer, in a header that proxies pass on. A proxy may replace `Content-Length` with chunks, and
//! awc takes a connection that is closed between two chunks for the end of the body.

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::ServiceResponse;
use actix_web::http::header::{HeaderName, HeaderValue};

pub(super) const NAME: &str = "x-ringwork-length";
const LENGTH: HeaderName = HeaderName::from_static(NAME);

/// The header with which a request asks for the length. The answer has it under the same name.
pub const ASK_FOR_LENGTH: (&str, &str) = (NAME, "?");

pub(super) fn announce_if_asked(response: &mut ServiceResponse<BoxBody>) {
    if response.request().headers().contains_key(LENGTH)
        && let BodySize::Sized(length_bytes) = response.response().body().size()
    {
        response.headers_mut().insert(LENGTH, HeaderValue::from(length_bytes));
    }
}

/// The size of a body that is in memory; 0 for a stream.
pub(super) fn sized_bytes(body: &impl MessageBody) -> usize {
    if let BodySize::Sized(bytes) = body.size() { bytes as usize } else { 0 }
}
