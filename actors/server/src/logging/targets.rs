//! The names of the parts of a node in `log.level` and in the field `target`. They are the module paths of release
//! 8d0a28a1, and stay the same when code moves. This module translates between them and today's paths.

use std::borrow::Cow;

/// Each name with the module path that it stands for. A name can stand for several.
const NAMES: [(&str, &str); 16] = [
    ("ringwork_runtime::platform", "ringwork_platform"),
    ("ringwork_runtime::net", "ringwork_net"),
    ("ringwork_runtime::storage", "ringwork_store"),
    ("ringwork_runtime::replication", "ringwork_replication"),
    ("ringwork_runtime", "ringwork_cluster"),
    ("ringwork_node", "ringwork_http"),
    ("ringwork_node", "ringwork_server"),
    ("ringwork_node", "ringwork_cli"),
    ("ringwork_node::operate::backup", "ringwork_backup"),
    ("ringwork_entity::host", "ringwork_entity::group::worker"),
    ("ringwork_entity::local", "ringwork_entity::group::node_state"),
    ("ringwork_entity::hosting", "ringwork_entity::service::registration"),
    ("ringwork_entity", "ringwork_entity::store"),
    ("ringwork_entity", "ringwork_entity::call::api"),
    ("ringwork_entity", "ringwork_entity::group"),
    ("ringwork_entity", "ringwork_entity::service"),
];

/// The crates of ringwork, each without the prefix `ringwork_`.
const OWN_CRATES: [&str; 23] = [
    "backup",
    "bench",
    "chat",
    "chat_service",
    "cli",
    "cluster",
    "core",
    "entity",
    "http",
    "index",
    "kv",
    "kv_service",
    "net",
    "node",
    "platform",
    "replication",
    "ring",
    "runtime",
    "search",
    "search_service",
    "server",
    "signals",
    "store",
];
/// How the names of the libraries begin that log on behalf of a node. `log` stands for all that use that older crate.
const LIBRARIES: [&str; 8] = ["actix", "awc", "foca", "h2", "hyper", "log", "opentelemetry", "reqwest"];

/// Whether a line comes from the program's own code, or from a library that only this code uses.
pub(super) fn is_of_author(target: &str) -> bool {
    let name = target.split(':').next().unwrap_or_default();
    let family = name.split(['_', '-']).next().unwrap_or_default();
    let is_own =
        name == "ringwork" || name.strip_prefix("ringwork_").is_some_and(|rest| OWN_CRATES.contains(&rest));
    !is_own && (!LIBRARIES.contains(&family) || family == "log" && name != "log")
}

/// The name for a module path.
pub(super) fn name_of(path: &str) -> Cow<'_, str> {
    let renamed = NAMES.iter().find_map(|(name, start)| {
        let rest = path.strip_prefix(start).filter(|rest| rest.is_empty() || rest.starts_with("::"))?;
        Some(format!("{name}{rest}"))
    });
    renamed.map_or(path.into(), Cow::Owned)
}

/// A line of the log. If it is JSON, its field `target` has the name instead of the module path.
pub(super) fn with_name(line: &[u8]) -> Vec<u8> {
    const FIELD: &str = ",\"target\":\"";

    // The field comes after those of the event, and quotes within their texts are escaped.
    let renamed = str::from_utf8(line).ok().filter(|line| line.starts_with('{')).and_then(|line| {
        let (before, after) = line.rsplit_once(FIELD)?;
        let (path, rest) = after.split_once('"')?;
        Some(format!("{before}{FIELD}{}\"{rest}", name_of(path)))
    });
    renamed.map_or_else(|| line.to_vec(), String::into_bytes)
}

/// The directives that make those of `level` apply to today's paths, too.
pub(super) fn translated(level: &str) -> Vec<String> {
    let mut directives = Vec::from_iter(level.split(',').map(|directive| {
        let directive = directive.trim();
        directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()))
    }));
    // Of two directives for one path the later one counts, and that must be the more specific one.
    directives.sort_by_key(|(target, _)| target.len());

    let mut all = Vec::new();
    for (target, rest) in directives.iter().filter(|(target, _)| !target.is_empty()) {
        for (name, path) in NAMES {
            // As in the filter itself, a target applies to every name that begins with it.
            let inner = if name.starts_with(target) { Some("") } else { target.strip_prefix(name) };
            let Some(path) = inner.map(|inner| format!("{path}{inner}")) else { continue };

            // A directive for the path itself is more specific.
            if directives.iter().all(|(explicit, _)| *explicit != path) {
                all.push(path + rest);
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn lines_have_the_released_names() {
        assert_eq!(name_of("ringwork_net::link"), "ringwork_runtime::net::link");
        assert_eq!(name_of("ringwork_cluster::repair"), "ringwork_runtime::repair");
        assert_eq!(name_of("ringwork_entity::group::worker::round"), "ringwork_entity::host::round");
        assert_eq!(name_of("ringwork_entity::group::leader"), "ringwork_entity::leader");
        assert_eq!(name_of("ringwork_network"), "ringwork_network");

        let line = |target| format!(r#"{{"level":"INFO","target":"ringwork_net","target":"{target}"}}"#);
        assert_eq!(
            with_name(line("ringwork_store").as_bytes()),
            line("ringwork_runtime::storage").as_bytes()
        );
    }

    #[test]
    fn an_authors_lines_are_recognized() {
        for target in ["shop", "shop::orders", "ringwork_shop", "log_shipper", "sqlx::query"] {
            assert!(is_of_author(target), "{target}");
        }
        for target in
            ["ringwork::audit", "ringwork_entity::group", "actix_http::h1", "opentelemetry-otlp", "log"]
        {
            assert!(!is_of_author(target), "{target}");
        }
    }

    #[test]
    fn filters_take_the_released_names() {
        let level = "warn,ringwork_runtime::net=error,ringwork_runtime=debug,ringwork_node::front=info,\
            ringwork_platform=off";
        let subscriber = tracing_subscriber::registry().with(super::super::filter_of(level).unwrap());

        tracing::subscriber::with_default(subscriber, || {
            assert!(enabled!(target: "ringwork_store::engine", Level::DEBUG));
            assert!(enabled!(target: "ringwork_runtime::node", Level::DEBUG));
            assert!(!enabled!(target: "ringwork_platform::time", Level::ERROR));
            assert!(!enabled!(target: "ringwork_net::link", Level::WARN));
            assert!(enabled!(target: "ringwork_http::front::listener", Level::INFO));
            assert!(!enabled!(target: "ringwork_server::server", Level::INFO));
        });
    }
}
