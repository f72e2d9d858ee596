//! Gets and puts of objects as [plain](ringwork_http::front::plain) requests. The handlers are those of the routes.

use super::object::{self, Body, Head};
use super::path::Target;
use super::{Riak, failure};
use actix_web::http::Method;
use futures_util::future::LocalBoxFuture;
use ringwork_http::front::plain::{Answer, PlainRequest, PlainRoutes};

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
        let (head, begun) =
            (Head { headers: request.headers, query: request.query }, self.app.core.clock.moment());
        let failed =
            move |fault| Answer::Response(failure(self, fault, &request.method, request.query, begun));

        Some(match request.method {
            Method::GET => {
                Box::pin(async move { object::get(self, head, &bucket, &key).await.unwrap_or_else(failed) })
            }
            _ if request.body.len() > self.object_bytes_max => return None,
            _ => Box::pin(async move {
                object::put(self, head, Body::Whole(request.body), &bucket, Some(key))
                    .await
                    .unwrap_or_else(failed)
            }),
        })
    }
}
