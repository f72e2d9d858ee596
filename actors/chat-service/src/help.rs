//! What the module adds to the dashboard, and to the help of the node's commands.

use ringwork_server::declare;
use ringwork_server::modules::{CommandHelp, DashboardView};

const ONLY: &str = "chat: --only user:NAME selects the messages of one user.";

declare!(DashboardView::new("chat", "Chat", include_str!("dashboard.html"), include_str!("dashboard.js")));
declare!(CommandHelp::new("export", ONLY));
declare!(CommandHelp::new("restore", ONLY));
declare!(CommandHelp::new(
    "import",
    "chat: a message keeps its id, so it is stored once, and stays deleted if it was. A line without an id
is a new message."
));
declare!(CommandHelp::new(
    "ring preflist",
    "chat: the key is the user.
  ringwork ring preflist chat ann"
));
declare!(CommandHelp::new(
    "user",
    "chat: the resource is a user.
  ringwork user grant bob chat.read --on self"
));
