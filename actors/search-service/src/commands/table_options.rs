//! The options of `ringwork search add` for spreadsheets. They stand beside [`SearchArguments`], because programs
//! build those field by field.

use super::SearchArguments;
use clap::{ArgMatches, Args, Command, FromArgMatches};

/// All that `ringwork search` takes.
pub(crate) struct CommandLine {
    pub(super) arguments: SearchArguments,
    pub(super) table: TableOptions,
}

// A doc comment here would replace the description of the command.
#[derive(Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Options for CSV")]
pub(super) struct TableOptions {
    /// The number of lines before the names of the columns, such as a title.
    #[arg(long, value_name = "N")]
    pub(super) skip_lines: Option<usize>,
    /// What comes before the fraction of a number. It decides what 1,234 and 1.234 are.
    #[arg(long, value_name = "SIGN", value_parser = ["comma", "point"])]
    decimal_separator: Option<String>,
    /// Whether the day or the month comes first. It decides what 04/03/2026 is.
    #[arg(long, value_name = "ORDER", value_parser = ["dmy", "mdy"])]
    date_order: Option<String>,
}

impl TableOptions {
    /// Those that the node obeys, as further parameters of an update.
    pub(super) fn parameters(&self) -> String {
        let given = [("decimalSeparator", &self.decimal_separator), ("dateOrder", &self.date_order)];
        given.into_iter().filter_map(|(name, value)| Some(format!("&{name}={}", value.as_ref()?))).collect()
    }
}

impl Args for CommandLine {
    fn augment_args(command: Command) -> Command {
        let with_options =
            |verb: Command| if verb.get_name() == "add" { TableOptions::augment_args(verb) } else { verb };
        SearchArguments::augment_args(command).mut_subcommands(with_options)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for CommandLine {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let table = matches.subcommand_matches("add").map(TableOptions::from_arg_matches).transpose()?;
        Ok(Self { arguments: SearchArguments::from_arg_matches(matches)?, table: table.unwrap_or_default() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|line| *self = line)
    }
}
