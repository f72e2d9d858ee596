//! Reads `log.level` as people write it. To the filter, any word that is no level names a module, and switches the log
//! of all others off. Such a word cannot be refused, because it may be the name of a program's own module.

use tracing::level_filters::LevelFilter;

fn directives(level: &str) -> impl Iterator<Item = &str> {
    let all = level.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    all.map(|directive| if directive.eq_ignore_ascii_case("warning") { "warn" } else { directive })
}

/// The word that stands where the level for all modules is missing.
fn word_in_place_of_level(level: &str) -> Option<&str> {
    let has_level = directives(level).any(|directive| directive.parse::<LevelFilter>().is_ok());
    directives(level).find(|directive| !has_level && !directive.contains(['=', '[']))
}

/// The text for the filter. After a typing mistake, warnings and errors are still logged.
pub(super) fn as_meant(level: &str) -> String {
    let fallback = word_in_place_of_level(level).map(|_| "warn");
    Vec::from_iter(fallback.into_iter().chain(directives(level))).join(",")
}

pub(super) fn warn_if_missing(level: &str) {
    if let Some(word) = word_in_place_of_level(level) {
        tracing::warn!(
            word,
            "log.level has a word that is no level; it counts as a module, and all others log at warn"
        );
    }
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn a_mistyped_level_keeps_warnings() {
        for (level, expected) in [
            ("Warning", [true, false]),
            ("banana", [true, false]),
            ("inof,shop=debug", [true, false]),
            ("shop=debug, info", [true, true]),
            ("shop=debug", [false, false]),
            ("off,shop", [false, false]),
        ] {
            let subscriber = tracing_subscriber::registry().with(super::super::filter_of(level).unwrap());
            let logged = || [enabled!(Level::WARN), enabled!(Level::INFO)];
            assert_eq!(tracing::subscriber::with_default(subscriber, logged), expected, "{level}");
        }
    }
}
