//! Gets and puts of objects as [plain](ringwork_http::front::plain) requests. The handlers are those of the routes.

use super::fault::Fault;
use super::object::{self, Body, Head};
use super::path::Target;
use super::{Riak, SANDBOX, failure};
use actix_web::http::Method;
use futures_util::future::LocalBoxFuture;
use ringwork_http::front::plain::{Answer, PlainRequest, PlainRoutes};
use ringwork_http::front::time_limit::Waited;
use ringwork_platform::time::Moment;

impl PlainRoutes for Riak {
    fn module(&self) -> &'static str {
        "kv"
    }

    fn has_segment(&self, segment: &[u8]) -> bool {
        matches!(segment, b"buckets" | b"types" | b"riak")
    }

    fn route(&self, request: &PlainRequest<'_>) -> String {
        let pattern = match request.path.split('/').nth(1) {
            Some("types") => "/types/{type}/buckets/{bucket}/keys/{key}",
            Some("riak") => "/riak/{bucket}/{key}",
            _ => "/buckets/{bucket}/keys/{key}",
        };
        pattern.to_owned()
    }

    fn answer<'a>(&'a self, request: &'a PlainRequest<'a>) -> Option<LocalBoxFuture<'a, Answer>> {
        let Ok(Target::Object(bucket, key)) = Target::of(request.path) else { return None };
        let head = head_of(request);

        Some(match request.method {
            Method::GET => Box::pin(async move {
                let begun = self.app.core.clock.moment();
                self.finish(request, begun, object::get(self, head, &bucket, &key).await)
            }),
            _ if request.body.len() > self.object_bytes_max => return None,
            _ => Box::pin(async move {
                let begun = self.app.core.clock.moment();
                let answered = object::put(self, head, Body::Whole(request.body), &bucket, Some(key)).await;
                self.finish(request, begun, answered)
            }),
        })
    }
}

/// A plain request never waits for its admission.
fn head_of<'a>(request: &PlainRequest<'a>) -> Head<'a> {
    Head { headers: request.headers, query: request.query, waited: Waited::default() }
}

impl Riak {
    /// What [`super::answer`] does with the result of a handler.
    fn finish(&self, request: &PlainRequest<'_>, begun: Moment, answered: Result<Answer, Fault>) -> Answer {
        match answered {
            Ok(mut answer) => {
                if self.app.security.is_required() {
                    answer.add("content-security-policy", SANDBOX);
                }
                answer
            }
            Err(fault) => Answer::Response(failure(self, fault, &request.method, head_of(request), begun)),
        }
    }
}
