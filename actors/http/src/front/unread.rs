//! Closes the connection after the response if the request body was not read completely.
//!
//! actix does this itself for bodies of known length. It drains a chunked body without a deadline, for as long as the
//! client sends, unless the payload is still referenced when the response has been sent.

use actix_web::HttpMessage;
use actix_web::dev::{Payload, ServiceRequest};
use actix_web::http::header::TRANSFER_ENCODING;
use futures_core::Stream;
use futures_util::stream::poll_fn;
use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;

/// A reference to a chunked body. Keep it until the response is written.
pub(super) struct Unread(#[expect(dead_code, reason = "held, not read")] Rc<RefCell<Payload>>);

impl Unread {
    /// Keeps a reference to the request body if it is chunked. Handlers can read it as usual.
    pub(super) fn hold(request: &mut ServiceRequest) -> Option<Self> {
        if !request.headers().contains_key(TRANSFER_ENCODING) {
            return None;
        }
        let held = Rc::new(RefCell::new(request.take_payload()));
        let read = held.clone();
        let payload = Box::pin(poll_fn(move |cx| Pin::new(&mut *read.borrow_mut()).poll_next(cx)));
        request.set_payload(Payload::Stream { payload });
        Some(Self(held))
    }
}
