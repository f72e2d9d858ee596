//! Tells a whole answer from one that has broken off. awc ends a body without an error when the other side closes the
//! connection, and half a page of rows can look like a whole one.

use actix_web::dev::{Payload, Service};
use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap, TRANSFER_ENCODING};
use awc::error::{PayloadError, SendRequestError};
use awc::middleware::Transform;
use awc::{ClientResponse, ConnectRequest, ConnectResponse};
use futures_util::future::{MapOk, TryFutureExt};
use futures_util::{StreamExt, stream};
use ringwork_http::front::length::ASK_FOR_LENGTH;
use std::task::{Context, Poll, ready};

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

/// Middleware for a client whose callers read the bodies themselves: one that is shorter than its `Content-Length` ends
/// with [`PayloadError::Incomplete`].
pub(crate) struct WholeBodies;

pub(crate) struct CheckedConnector<S>(S);

impl<S> Transform<S, ConnectRequest> for WholeBodies
where
    S: Service<ConnectRequest, Response = ConnectResponse, Error = SendRequestError>,
{
    type Transform = CheckedConnector<S>;

    fn new_transform(self, connector: S) -> Self::Transform {
        CheckedConnector(connector)
    }
}

impl<S> Service<ConnectRequest> for CheckedConnector<S>
where
    S: Service<ConnectRequest, Response = ConnectResponse, Error = SendRequestError>,
{
    type Response = ConnectResponse;
    type Error = SendRequestError;
    type Future = MapOk<S::Future, fn(ConnectResponse) -> ConnectResponse>;

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&self, request: ConnectRequest) -> Self::Future {
        self.0.call(request).map_ok(|response| match response {
            ConnectResponse::Client(response) => ConnectResponse::Client(checked(response)),
            tunnel @ ConnectResponse::Tunnel(..) => tunnel,
        })
    }
}

fn checked(response: ClientResponse) -> ClientResponse {
    // In these answers, the header does not describe the bytes that follow.
    let is_other_length = matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
        || response.headers().contains_key(TRANSFER_ENCODING);
    let header = response.headers().get(CONTENT_LENGTH).filter(|_| !is_other_length);
    let Some(mut missing_bytes) = header.and_then(|value| value.to_str().ok()?.parse::<u64>().ok()) else {
        return response;
    };

    response.map_body(|_, body| {
        // An answer to HEAD has no body, and HTTP/2 checks the length itself.
        let Payload::Stream { mut payload } = body else { return body };

        let counted = stream::poll_fn(move |context| {
            Poll::Ready(match ready!(payload.poll_next_unpin(context)) {
                Some(Ok(chunk)) => {
                    missing_bytes = missing_bytes.saturating_sub(chunk.len() as u64);
                    Some(Ok(chunk))
                }
                None if std::mem::take(&mut missing_bytes) > 0 => Some(Err(PayloadError::Incomplete(None))),
                other => other,
            })
        });
        Payload::Stream { payload: counted.boxed_local() }
    })
}
