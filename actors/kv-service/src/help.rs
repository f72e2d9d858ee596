//! What the module adds to the dashboard, and to the help of the node's commands.

use ringwork_node::declare;
use ringwork_node::modules::{CommandHelp, DashboardView};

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
