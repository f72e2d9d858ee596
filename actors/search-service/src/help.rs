//! What the module adds to the dashboard, and to the help of the node's commands.

use ringwork_server::declare;
use ringwork_server::modules::{CommandHelp, DashboardView, ShownInHelp};

const ONLY: &str = "search: --only index:NAME selects an index. Indexes and schemas are definitions.";

declare!(DashboardView::new(
    "search",
    "Search",
    include_str!("dashboard.html"),
    include_str!("dashboard.js")
));
declare!(CommandHelp::new("export", ONLY));
declare!(CommandHelp::new("restore", ONLY));
declare!(CommandHelp::new("import", "search: indexes have to exist."));
declare!(CommandHelp::new("user", "search: the resource is an index."));
declare!(ShownInHelp::new("chat", "search"));
