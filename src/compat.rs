//! Paths and functions of earlier releases that the program itself does not use.

/// The built-in modules without their registrations.
pub(crate) mod services {
    use crate::services::chat::commands::ChatArguments;
    use crate::services::kv::bucket_type_commands::BucketTypeArguments;
    use crate::services::kv::commands::KvArguments;
    use crate::services::search::commands::SearchArguments;
    use crate::services::{chat, kv, search};
    use crate::settings::Settings;
    use ringwork_node::command::client::CliError;
    use ringwork_node::modules::Modules;

    /// The built-in modules that the settings enable.
    pub fn own(settings: &Settings) -> Modules {
        let enabled = [
            settings.chat.enabled.then(|| chat::module(settings)),
            settings.search.enabled.then(|| search::module(settings)),
            settings.kv.enabled.then(|| kv::module(settings)),
        ];
        enabled.into_iter().flatten().fold(Modules::default(), Modules::add)
    }

    /// The commands of these modules.
    #[derive(clap::Subcommand)]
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
        match command {
            ModuleCommand::Chat(arguments) => chat::run_command(arguments).await,
            ModuleCommand::Kv(arguments) => kv::run_command(arguments).await,
            ModuleCommand::Search(arguments) => search::run_command(arguments).await,
            ModuleCommand::BucketType(arguments) => kv::run_bucket_type_command(arguments).await,
        }
    }
}

pub(crate) mod modules {
    use crate::services;
    use crate::settings::Settings;
    use ringwork_node::modules::Module;

    /// The module as the settings describe it.
    pub fn chat(settings: &Settings) -> Module {
        services::chat::configured(&settings.chat)
    }

    /// The module as the settings describe it.
    pub fn kv(settings: &Settings) -> Module {
        services::kv::configured(&settings.kv)
    }

    /// The module as the settings describe it.
    pub fn search(settings: &Settings) -> Module {
        services::search::configured(&settings.into())
    }
}

/// The `start` command.
pub mod start {
    pub use ringwork_node::start::*;

    use ringwork_node::command::client::CliError;
    use ringwork_node::modules::Modules;

    /// Runs a node with the built-in modules and `modules` until it is asked to stop.
    pub async fn run(arguments: &StartArguments, modules: Modules) -> Result<(), CliError> {
        ringwork_node::start::run(arguments, crate::services::all().extend(modules)).await
    }
}

/// The command line; `start::program` is the `main` of programs with modules of their own.
pub mod cli {
    pub use crate::command::client;
    pub use crate::operate::{cluster, handoff, repair, ring, setting, status};
    pub use crate::services::chat::commands as chat;
    pub use crate::services::kv::{bucket_type_commands as bucket_type, commands as kv};
    pub use crate::{bench, config, dev};

    /// Running a node in the foreground.
    pub mod start {
        pub use crate::program::run as program;
        pub use crate::start::*;
    }
}

/// The HTTP interface of a node that runs inside another program.
pub mod http {
    #[allow(deprecated)]
    pub use crate::front::{AnswerBudget, AppState, Door, Problem, admit};
    pub use crate::services::kv::riak;

    /// Adds the routes of operators and of chat.
    pub fn routes(config: &mut actix_web::web::ServiceConfig) {
        config
            .configure(crate::services::chat::routes)
            .configure(crate::operate::routes)
            .default_service(actix_web::web::to(crate::front::not_found));
    }
}
