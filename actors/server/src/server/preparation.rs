//! All that a start makes of the settings before it binds an address or touches the data. `config check` runs it, too.

use super::security::{accounts_of_secret, certificates};
use super::{ServeError, keep_of, member_builder, node_options, visitors};
use crate::modules::{Hosted, Module, Modules};
use crate::operate;
use crate::settings::{Settings, production};
use ringwork_http::security::Security;
use ringwork_net::Transport;
use ringwork_platform::open_files;
use ringwork_platform::spawner::Placement;
use ringwork_platform::time::Clock;
use ringwork_runtime::node::{NodeBuilder, NodeOptions};
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) struct Prepared {
    pub(super) builder: NodeBuilder,
    pub(super) hosted: Hosted,
    pub(super) security: Arc<Security>,
    pub(super) connections_max: usize,
}

/// Returns the error with which a start would refuse these settings. It changes nothing.
#[doc(hidden)]
pub fn check(settings: &Settings, mut modules: Modules) -> Result<(), ServeError> {
    // A start gives these to its logger.
    modules.take_log_layers();

    let options = node_options(settings, keep_of(settings), Placement::Here)?;
    Prepared::of(settings, options, modules).map(drop)
}

impl Prepared {
    pub(super) fn of(
        settings: &Settings,
        mut options: NodeOptions,
        modules: Modules,
    ) -> Result<Self, ServeError> {
        production::check(settings).map_err(ServeError::Module)?;
        check_addresses(settings).map_err(ServeError::Module)?;

        let certificates = certificates(settings)?;
        let accounts_of_secret = accounts_of_secret(settings).map_err(ServeError::Module)?;
        options.transport = Transport::secured(certificates.clone());

        // A path is looked up in this order: most requests are for the modules that come with ringwork, and no other
        // module can take a path of the operators.
        let links = Box::new(operate::replication::Http::new(settings));
        let production::RestoreSettings { await_restore } = settings.section();
        let operators = Module::without_vnodes().routes(operate::routes).state(move |node| {
            if await_restore {
                node.core().metadata.restore().await_if_new();
            }
            Some(node.start_replication(links))
        });
        let modules = modules.built_in(|_| operators);
        let (builder, hosted) =
            modules.host(member_builder(settings, options), settings).map_err(ServeError::Module)?;

        // Further connections wait in the backlog, so that they cannot use up the store's file descriptors.
        let connections_max =
            open_files::for_connections(open_files::allowed(), settings.http.connections_max);
        let visitors = hosted
            .open_routes()
            .and_then(|routes| visitors::of(settings, routes, connections_max))
            .map_err(ServeError::Module)?;

        let security = Security::new(Some(certificates), hosted.permissions(), Clock::system())
            .with_accounts_of_secret(accounts_of_secret)
            .with_visitors(visitors);
        security.require(settings.security.required);
        Ok(Self { builder, hosted, security: Arc::new(security), connections_max })
    }
}

/// A check cannot bind the addresses, because the node that it is made for may still run.
fn check_addresses(settings: &Settings) -> Result<(), String> {
    let addresses = [
        ("http.address", Some(settings.http.address)),
        ("http.operators_address", settings.http.operators_address.parse().ok()),
        ("cluster.address", Some(settings.cluster.address)),
    ];
    let addresses: Vec<(_, SocketAddr)> =
        addresses.into_iter().filter_map(|(name, it)| Some((name, it?))).collect();

    for (place, (name, address)) in addresses.iter().enumerate() {
        let overlaps = |other: SocketAddr| {
            let has_wildcard = address.ip().is_unspecified() || other.ip().is_unspecified();
            let is_same_host =
                address.ip() == other.ip() || has_wildcard && address.is_ipv4() == other.is_ipv4();
            address.port() != 0 && address.port() == other.port() && is_same_host
        };
        if let Some((other, _)) = addresses[..place].iter().find(|(_, other)| overlaps(*other)) {
            return Err(format!(
                "{name} and {other} both use the port {}; choose another one",
                address.port()
            ));
        }
    }
    Ok(())
}
