//! Serves the files of the dashboard, which are part of the program. The page asks the routes that any client asks.

use crate::front::only_get;
use actix_web::{HttpResponse, web};

/// The page runs only its own script and asks only this node. It cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const PAGE: &str = include_str!("dashboard/index.html");
const FILES: [(&str, &str, &str); 4] = [
    ("/admin/ui", "text/html; charset=utf-8", PAGE),
    ("/admin/ui/", "text/html; charset=utf-8", PAGE),
    ("/admin/ui/dashboard.js", "text/javascript; charset=utf-8", SCRIPT),
    ("/admin/ui/dashboard.css", "text/css; charset=utf-8", include_str!("dashboard/dashboard.css")),
];
/// The scripts share one scope.
const SCRIPT: &str = concat!(
    include_str!("dashboard/base.js"),
    include_str!("dashboard/cluster.js"),
    include_str!("dashboard/ring.js"),
    include_str!("dashboard/changes.js"),
    include_str!("dashboard/data.js"),
    include_str!("dashboard/main.js"),
);

pub(super) fn routes(config: &mut web::ServiceConfig) {
    for (path, content_type, content) in FILES {
        let file = move || async move {
            HttpResponse::Ok()
                .content_type(content_type)
                .insert_header(("content-security-policy", POLICY))
                // A page that opens the dashboard gets no handle to its window.
                .insert_header(("cross-origin-opener-policy", "same-origin"))
                .insert_header(("x-content-type-options", "nosniff"))
                .insert_header(("cache-control", "no-cache"))
                .body(content)
        };
        config.service(only_get(path, web::get().to(file)));
    }
}
