//! What a module adds to the node's help and dashboard with [`declare!`](crate::declare).

/// A view of the dashboard.
pub struct DashboardView {
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    pub(crate) html: &'static str,
    pub(crate) script: &'static str,
}

inventory::collect!(DashboardView);

impl DashboardView {
    /// `html` is a hidden element with the id `NAME-view`, and `label` the HTML of its link. `script` runs once.
    pub const fn new(
        name: &'static str,
        label: &'static str,
        html: &'static str,
        script: &'static str,
    ) -> Self {
        Self { name, label, html, script }
    }
}

/// A paragraph at the end of the help of one of the node's commands.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandHelp {
    /// The command as it is typed, such as `ring preflist`.
    pub command: &'static str,
    /// The paragraph to append.
    pub text: &'static str,
}

inventory::collect!(CommandHelp);

impl CommandHelp {
    /// `command` is written as it is typed, such as `ring preflist`.
    pub const fn new(command: &'static str, text: &'static str) -> Self {
        Self { command, text }
    }
}

/// A flag or a subcommand that is hidden unless the module that serves it is part of the program.
pub struct ShownInHelp {
    /// The command that has the flag or subcommand.
    pub command: &'static str,
    /// The subcommand, or the flag without its dashes.
    pub name: &'static str,
}

inventory::collect!(ShownInHelp);

impl ShownInHelp {
    /// `name` is a subcommand of `command`, or one of its flags without the dashes.
    pub const fn new(command: &'static str, name: &'static str) -> Self {
        Self { command, name }
    }
}

/// Tells `dev` that pages connect to this program's nodes.
pub struct HasSockets;

inventory::collect!(HasSockets);
