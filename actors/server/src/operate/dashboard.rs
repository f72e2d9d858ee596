//! Serves the files of the dashboard, which are part of the program. The page asks the routes that any client asks.

use crate::modules::DashboardView;
use actix_web::{HttpResponse, web};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_http::front::only_get;
use std::sync::LazyLock;

/// The page runs only its own script and asks only this node. It cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

static PAGE: LazyLock<String> = LazyLock::new(|| {
    let links = of_views(|view| format!("<a href=\"#{}\">{}</a>\n", view.name, view.label));

    // The name of a program has no character that HTML would interpret.
    include_str!("dashboard/index.html")
        .replace("<title>ringwork", &format!("<title>{PROGRAM}"))
        .replace("<h1>ringwork", &format!("<h1>{PROGRAM}"))
        .replace("<!-- links of modules -->", &links)
        .replace("<!-- views of modules -->", &of_views(|view| view.html.to_owned()))
});

/// The page names its files relative to itself, so that it works below a path of a proxy.
static PAGE_WITHOUT_SLASH: LazyLock<String> =
    LazyLock::new(|| PAGE.replace("=\"dashboard.", "=\"ui/dashboard."));

/// The node's scripts share one scope. That of each view is a block in it.
static SCRIPT: LazyLock<String> = LazyLock::new(|| {
    [
        include_str!("dashboard/base.js"),
        include_str!("dashboard/cluster.js"),
        include_str!("dashboard/member.js"),
        include_str!("dashboard/ring.js"),
        include_str!("dashboard/changes.js"),
        include_str!("dashboard/activity.js"),
        &of_views(|view| format!("{{\n{}\n}}\n", view.script)),
        include_str!("dashboard/main.js"),
    ]
    .concat()
});

/// One part of each declared view, in the order of their names.
fn of_views(part: fn(&DashboardView) -> String) -> String {
    let mut views: Vec<&DashboardView> = inventory::iter().collect();
    views.sort_by_key(|view| view.name);
    views.dedup_by_key(|view| view.name);
    views.into_iter().map(part).collect()
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    let files: [(&str, &str, &str); 4] = [
        ("/admin/ui", "text/html; charset=utf-8", &PAGE_WITHOUT_SLASH),
        ("/admin/ui/", "text/html; charset=utf-8", &PAGE),
        ("/admin/ui/dashboard.js", "text/javascript; charset=utf-8", &SCRIPT),
        ("/admin/ui/dashboard.css", "text/css; charset=utf-8", include_str!("dashboard/dashboard.css")),
    ];
    for (path, content_type, content) in files {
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
