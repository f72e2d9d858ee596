//! Puts the name of a user's program into the help, whose texts are constants that name `ringwork`.

use clap::builder::StyledStr;
use clap::{Arg, Command};

const WRITTEN_NAME: &str = "ringwork";

/// Renames the program wherever a text has it before one of its commands.
pub(crate) struct Renaming {
    name: &'static str,
    commands: Vec<String>,
}

impl Renaming {
    pub(crate) fn new(name: &'static str, program: &Command) -> Self {
        Self {
            name,
            commands: program.get_subcommands().map(|command| command.get_name().to_owned()).collect(),
        }
    }

    /// Changes the help of a command, of its arguments and of its subcommands.
    pub(crate) fn apply(&self, mut command: Command) -> Command {
        if let Some(text) = self.changed(command.get_about()) {
            command = command.about(text);
        }
        if let Some(text) = self.changed(command.get_long_about()) {
            command = command.long_about(text);
        }
        if let Some(text) = self.changed(command.get_after_help()) {
            command = command.after_help(text);
        }
        if let Some(text) = self.changed(command.get_after_long_help()) {
            command = command.after_long_help(text);
        }

        command
            .mut_args(|argument| self.apply_to_argument(argument))
            .mut_subcommands(|inner| self.apply(inner))
    }

    fn apply_to_argument(&self, mut argument: Arg) -> Arg {
        if let Some(text) = self.changed(argument.get_help()) {
            argument = argument.help(text);
        }
        if let Some(text) = self.changed(argument.get_long_help()) {
            argument = argument.long_help(text);
        }
        argument
    }

    /// Returns `None` for a text that stays the same, so that it keeps its styles.
    fn changed(&self, text: Option<&StyledStr>) -> Option<String> {
        let text = text?.to_string();
        let mut renamed = text.clone();

        // Going backwards keeps the earlier positions valid.
        for (start, _) in text.rmatch_indices(WRITTEN_NAME) {
            let end = start + WRITTEN_NAME.len();
            let before = text[..start].chars().next_back().unwrap_or(' ');
            if (before.is_whitespace() || "'`(".contains(before)) && self.continues_with_command(&text[end..])
            {
                renamed.replace_range(start..end, self.name);
            }
        }

        (renamed != text).then_some(renamed)
    }

    fn continues_with_command(&self, rest: &str) -> bool {
        let ends_word = |character: char| !character.is_alphanumeric() && character != '-';
        let word = rest.trim_start().split(ends_word).next().unwrap_or_default();
        rest.starts_with(char::is_whitespace) && self.commands.iter().any(|command| command == word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_renamed_and_paths_are_not() {
        let renaming = Renaming::new("bank", &Command::new("bank").subcommand(Command::new("backup")));
        let text =
            StyledStr::from("ringwork backup /srv/ringwork backup; a ringwork node; 'ringwork\nbackup'");

        assert_eq!(
            renaming.changed(Some(&text)).unwrap(),
            "bank backup /srv/ringwork backup; a ringwork node; 'bank\nbackup'"
        );
    }
}
