//! What the module adds to the dashboard, to the OpenAPI description, and to the help of the node's commands.

use ringwork_core::limits::ROUTING_KEY_BYTES_MAX;
use ringwork_http::front::openapi::{Extended, text};
use ringwork_server::declare;
use ringwork_server::modules::{CommandHelp, DashboardView, ShownInHelp};

const ONLY: &str =
    "kv: --only bucket:NAME or bucket:TYPE/NAME selects a bucket. Bucket types are definitions.";

declare!(DashboardView::new(
    "objects",
    "Objects",
    include_str!("dashboard.html"),
    include_str!("dashboard.js")
));
declare!(CommandHelp::new("export", ONLY));
declare!(CommandHelp::new("restore", ONLY));
declare!(CommandHelp::new("import", "kv: bucket types have to exist."));
declare!(CommandHelp::new(
    "ring preflist",
    "kv: a key needs its bucket.
  ringwork ring preflist kv apple --bucket fruit"
));
declare!(CommandHelp::new(
    "user",
    "kv: the resource is TYPE or TYPE/BUCKET. Riak's names of permissions are understood, too.
  ringwork user grant bob kv.get,kv.put --on default/fruit"
));

declare!(ShownInHelp::new("ring preflist", "bucket"));
declare!(ShownInHelp::new("ring preflist", "type"));
declare!(Extended::new("GET /admin/ring/preflist", |route| {
    let route = route.query("bucket", text(1, ROUTING_KEY_BYTES_MAX), "Required for a module with buckets");
    route.query("type", text(1, 320), "The type of the bucket")
}));
