//! Bounds the body of a request whose handler reads it with actix-web's extractors, as an application's handlers do.
//! The built-in routes use `input::body`, which has limits of its own.

use super::connection::Exchange;
use super::{AppState, Problem};
use actix_web::dev::{Payload, ServiceRequest};
use actix_web::error::PayloadError;
use actix_web::http::header::UPGRADE;
use actix_web::{HttpMessage, HttpRequest};
use futures_util::{FutureExt, StreamExt, stream};
use ringwork_platform::time::Clock;
use std::cell::Cell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::time::sleep;

/// A slow phone network has several times as much.
const BYTES_PER_SECOND_MIN: u32 = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Within,
    Lifted,
    TooSlow,
    TooLarge,
}

#[derive(Clone)]
pub(super) struct BodyLimits(Rc<Cell<Verdict>>);

impl BodyLimits {
    /// Any body has to keep arriving. Its size is bounded here if guests can send it; a closed route may read a stream.
    pub(super) fn apply(state: &AppState, request: &mut ServiceRequest) -> Option<Self> {
        let is_socket = request.method().is_safe() && request.headers().contains_key(UPGRADE);
        if is_socket || matches!(request.parts().1, Payload::None) {
            return None;
        }

        let is_open = state.security.visitors().is_some_and(|it| it.routes.is_of_author(request.request()));
        if !is_open && Exchange::has_whole_body(request.request()) {
            return None;
        }

        let bytes_max = if is_open { state.body_bytes_max } else { usize::MAX };
        let limits = Self(Rc::new(Cell::new(Verdict::Within)));

        let payload = limits.clone().bounded(
            request.take_payload(),
            bytes_max,
            state.request_timeout,
            state.core.clock.clone(),
        );
        request.set_payload(payload);
        request.extensions_mut().insert(limits.clone());
        Some(limits)
    }

    /// Waiting uses up the patience, and bytes restore it. The time that the handler takes does not count.
    fn bounded(
        self,
        mut payload: Payload,
        mut bytes_left: usize,
        timeout: Duration,
        clock: Clock,
    ) -> Payload {
        let mut patience = timeout;
        let mut timer = None;

        let pieces = stream::poll_fn(move |context| {
            match self.0.get() {
                Verdict::Within => {}
                Verdict::Lifted => return payload.poll_next_unpin(context),
                Verdict::TooSlow | Verdict::TooLarge => return Poll::Ready(None),
            }

            let piece = match payload.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(piece))) => piece,
                Poll::Pending => {
                    let (_, expiry) =
                        timer.get_or_insert_with(|| (clock.moment(), Box::pin(sleep(patience))));
                    ready!(expiry.poll_unpin(context));
                    self.0.set(Verdict::TooSlow);
                    return Poll::Ready(Some(Err(PayloadError::Io(ErrorKind::TimedOut.into()))));
                }
                end => return end,
            };
            if piece.len() > bytes_left {
                self.0.set(Verdict::TooLarge);
                return Poll::Ready(Some(Err(PayloadError::Overflow)));
            }

            bytes_left -= piece.len();
            let left =
                timer.take().map_or(patience, |(since, _)| (since + patience).saturating_sub(clock.moment()));
            patience = timeout.min(left + Duration::from_secs(piece.len() as u64) / BYTES_PER_SECOND_MIN);
            Poll::Ready(Some(Ok(piece)))
        });
        Payload::Stream { payload: Box::pin(pieces) }
    }

    pub(super) fn lift(request: &HttpRequest) {
        if let Some(Self(verdict)) = request.extensions().get() {
            verdict.set(Verdict::Lifted);
        }
    }

    /// What to answer in place of the handler's error, which would not name the limit.
    pub(super) fn exceeded(&self, state: &AppState) -> Option<Problem> {
        match self.0.get() {
            Verdict::Within | Verdict::Lifted => None,
            Verdict::TooSlow => Some(Problem::slow_body()),
            Verdict::TooLarge => Some(Problem::too_large(format!(
                "the body is longer than {} bytes: see the setting http.body_bytes_max",
                state.body_bytes_max
            ))),
        }
    }
}
