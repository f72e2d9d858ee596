//! The name of the program in advice such as "run 'bank cluster plan'". It is set once, before anything runs, and
//! changes only the wording of messages, so no decision depends on it.

use std::fmt;
use std::sync::OnceLock;

static OWN_NAME: OnceLock<String> = OnceLock::new();

/// Formats as the program that has the commands for operators: `format!("see '{PROGRAM} doctor'")`.
pub const PROGRAM: ProgramName = ProgramName(());

/// The type of [`PROGRAM`].
#[derive(Clone, Copy)]
pub struct ProgramName(());

impl ProgramName {
    /// Names the program of this process. Only the first call has an effect.
    pub fn set(self, name: &str) {
        let _ = OWN_NAME.set(name.to_owned());
    }

    /// Whether this is a user's program, and not `ringwork` itself.
    pub fn is_set(self) -> bool {
        OWN_NAME.get().is_some()
    }

    /// The name, which is `ringwork` until it is set.
    pub fn as_str(self) -> &'static str {
        OWN_NAME.get().map_or("ringwork", String::as_str)
    }

    /// Puts the name into the quoted commands of a constant text. Do not pass it text that users have written.
    pub fn named_in(self, text: &str) -> String {
        renamed(text, self.as_str())
    }
}

impl fmt::Display for ProgramName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

fn renamed(text: &str, name: &str) -> String {
    ["'ringwork ", "`ringwork ", "`ringwork\n"]
        .into_iter()
        .fold(text.to_owned(), |text, quoted| text.replace(quoted, &quoted.replace("ringwork", name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quoted_commands_are_renamed() {
        assert_eq!(renamed("'ringwork get' or `ringwork\n# set`", "bank"), "'bank get' or `bank\n# set`");

        let others = "a ringwork node logs as `ringwork::server`";
        assert_eq!(renamed(others, "bank"), others);
    }
}
