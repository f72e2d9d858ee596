//! The built-in modules: their routes, commands, metrics and registration. Custom modules are registered in the same
//! way; see [`registration`].

pub mod chat;
pub mod kv;
pub mod registration;
pub mod search;

use crate::command::client::CliError;
use crate::settings::Settings;
use chat::commands::ChatArguments;
use clap::Subcommand;
use kv::bucket_type_commands::BucketTypeArguments;
use kv::commands::KvArguments;
use registration::Modules;
use search::commands::SearchArguments;
use std::io::{IsTerminal, stderr, stdout};

/// The built-in modules that the settings enable.
pub fn own(settings: &Settings) -> Modules {
    let mut modules = Modules::default();
    if settings.chat.enabled {
        modules = modules.and(chat::module(settings));
    }
    // Must come before kv, which reports the search routes as unavailable.
    if settings.search.enabled {
        modules = modules.and(search::module(settings));
    }
    if settings.kv.enabled {
        modules = modules.and(kv::module(settings));
    }
    modules
}

/// Their gauges: name, help, value.
pub(crate) fn gauges() -> [(&'static str, &'static str, usize); 2] {
    [chat::gauge(), kv::gauge()]
}

/// The commands of these modules.
#[derive(Subcommand)]
pub enum ModuleCommand {
    /// Sends, reads and follows chat messages.
    Chat(ChatArguments),
    /// Gets, puts and deletes objects, and lists keys.
    Kv(KvArguments),
    /// Finds documents, adds and deletes them, manages indexes.
    Search(SearchArguments),
    /// Creates, activates, changes and lists bucket types.
    BucketType(BucketTypeArguments),
}

/// Carries out a module's command.
pub async fn run(command: ModuleCommand) -> Result<(), CliError> {
    let (mut output, mut errors) = (stdout(), stderr());
    match command {
        ModuleCommand::Chat(arguments) => chat::commands::run(arguments, &mut output, &mut errors).await,
        ModuleCommand::Kv(arguments) => {
            let terminal = output.is_terminal();
            kv::commands::run(arguments, terminal, &mut output, &mut errors).await
        }
        ModuleCommand::Search(arguments) => search::commands::run(arguments, &mut output).await,
        ModuleCommand::BucketType(arguments) => kv::bucket_type_commands::run(arguments, &mut output).await,
    }
}
