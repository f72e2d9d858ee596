//! Settings that operators change while nodes run. This module decides which settings exist, which values they take,
//! and which value is in force: one for this node, else one for the whole cluster, else the node's configuration. It
//! does not know the effect of a value; the code that registers the setting does. The metadata stores values and sends
//! them to other nodes.
//!
//! To add a setting of the node, add an entry to `of_node`.

use crate::context::handoff_monitor::TransferPriority;
use crate::context::node_core::NodeCore;
use crate::context::repair_monitor::RepairMonitor;
use ringwork_core::cluster::metadata::{Family, Metadata, SetFor};
use ringwork_core::ids::NodeId;
use ringwork_core::limits::{
    HANDOFF_BYTES_PER_SECOND_MAX, HANDOFF_BYTES_PER_SECOND_MIN, HANDOFF_LIMIT_MAX, REPAIR_EXCHANGES_MAX,
    REPAIR_INTERVAL_MS_MAX, REPAIR_INTERVAL_MS_MIN, REPAIRS_EXCHANGE_MAX,
};
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The value that means "no limit", for settings that have one.
const NONE: &str = "none";

/// A function that checks or applies the text of a value. On an error it returns what would be valid.
pub type OfText = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// One setting.
pub struct RunTimeSetting {
    /// Its name; the same as in the configuration if it is there.
    pub key: String,
    /// Whether it may differ from node to node.
    pub family: Family,
    /// The values that it takes, as text for people.
    pub takes: String,
    /// The value from the node's configuration.
    pub configured: String,
    /// Checks whether a text is a valid value. Changes nothing.
    pub check: OfText,
    /// Puts a value in force that `check` has accepted.
    pub apply: OfText,
}

/// The value of a setting that is in force on this node, and where it comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct InForce {
    pub(crate) value: String,
    /// `None`: from the configuration.
    pub(crate) set_for: Option<SetFor>,
}

/// The registered run-time settings, with the values that are in force on this node.
pub struct RunTimeSettings {
    known: Vec<RunTimeSetting>,
    in_force: Mutex<BTreeMap<String, InForce>>,
    /// Values that were set but are not valid here, by key; each is logged once.
    unusable: Mutex<BTreeMap<String, String>>,
}

impl RunTimeSettings {
    /// Takes the settings that exist, in any order. No value is in force yet.
    pub fn new(mut known: Vec<RunTimeSetting>) -> Self {
        known.sort_by(|one, other| one.key.cmp(&other.key));
        Self { known, in_force: Mutex::default(), unusable: Mutex::default() }
    }

    pub(crate) fn known(&self) -> &[RunTimeSetting] {
        &self.known
    }

    pub(crate) fn find(&self, key: &str) -> Option<&RunTimeSetting> {
        self.known.iter().find(|setting| setting.key == key)
    }

    /// The value of a setting that is in force now.
    pub(crate) fn in_force(&self, setting: &RunTimeSetting) -> InForce {
        let in_force = locked(&self.in_force);
        let configured = || InForce { value: setting.configured.clone(), set_for: None };
        in_force.get(&setting.key).cloned().unwrap_or_else(configured)
    }

    fn is_usable(&self, setting: &RunTimeSetting, text: &str) -> bool {
        let mut unusable = locked(&self.unusable);
        let Err(error) = (setting.check)(text) else {
            unusable.remove(&setting.key);
            return true;
        };
        if unusable.insert(setting.key.clone(), text.to_owned()).as_deref() != Some(text) {
            let key = &setting.key;
            tracing::warn!(key, value = text, error, "invalid setting ignored; using the configured value");
        }
        false
    }

    /// Applies the values that `metadata` has for `node`, where they differ from those in force. If this release cannot
    /// use a value, the configured value stays in force, and a warning is logged.
    pub(crate) fn apply(&self, metadata: &Metadata, node: NodeId) {
        for setting in &self.known {
            let key = &setting.key;
            let configured = &setting.configured;
            let set = metadata.setting_for(setting.family, key, node);
            let before = self.in_force(setting);
            let usable = set.filter(|(text, _)| self.is_usable(setting, text));
            let after = match usable {
                Some((text, set_for)) => InForce { value: text.to_owned(), set_for: Some(set_for) },
                None => InForce { value: configured.clone(), set_for: None },
            };
            if after == before {
                continue;
            }
            if after.value != before.value {
                match (setting.apply)(&after.value) {
                    Ok(()) => tracing::info!(key, value = after.value, "a setting was changed"),
                    Err(error) => {
                        tracing::warn!(key, value = after.value, error, "a setting was not changed");
                        continue;
                    }
                }
            }
            let mut in_force = locked(&self.in_force);
            in_force.insert(key.clone(), after);
        }
    }
}

fn limit(text: &str) -> Result<u32, String> {
    let limit = text.parse::<u32>().ok().filter(|limit| (1..=HANDOFF_LIMIT_MAX).contains(limit));
    limit.ok_or_else(|| format!("it takes a whole number from 1 to {HANDOFF_LIMIT_MAX}"))
}

/// A number of bytes as in the configuration: without a unit, or with one of the usual units.
fn bytes(text: &str) -> Option<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at_checked(end)?;
    let exponent = ["", "KiB", "MiB", "GiB", "TiB"].iter().position(|known| *known == unit.trim_start())?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * exponent))
}

fn rate(text: &str) -> Result<Option<u64>, String> {
    if text == NONE {
        return Ok(None);
    }
    let range = HANDOFF_BYTES_PER_SECOND_MIN..=HANDOFF_BYTES_PER_SECOND_MAX;
    let rate = bytes(text).filter(|rate| range.contains(rate));
    let (low, high) = (range.start(), range.end());
    let wrong = || format!("it takes none, or bytes a second from {low} to {high}, such as 64MiB");
    rate.map(Some).ok_or_else(wrong)
}

fn exchanges(text: &str) -> Result<usize, String> {
    let exchanges = text.parse::<usize>().ok().filter(|exchanges| *exchanges <= REPAIR_EXCHANGES_MAX);
    exchanges.ok_or_else(|| {
        format!("it takes a whole number from 0 to {REPAIR_EXCHANGES_MAX}; 0 compares nothing")
    })
}

fn items_per_second(text: &str) -> Result<u64, String> {
    let items = text.parse::<u64>().ok().filter(|items| (1..=REPAIRS_EXCHANGE_MAX).contains(items));
    items.ok_or_else(|| format!("it takes a whole number from 1 to {REPAIRS_EXCHANGE_MAX}"))
}

/// Units of durations with their milliseconds, as in the configuration, the largest first.
const SPAN_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

fn interval(text: &str) -> Result<Duration, String> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let span_ms = text.split_at_checked(end).and_then(|(number, unit)| {
        let (_, unit_ms) = SPAN_UNITS.iter().find(|(name, _)| *name == unit)?;
        number.parse::<u64>().ok()?.checked_mul(*unit_ms)
    });
    let range = REPAIR_INTERVAL_MS_MIN..=REPAIR_INTERVAL_MS_MAX;
    let span_ms = span_ms.filter(|span_ms| range.contains(span_ms));
    let wrong = || {
        format!("it takes a duration from {} to {}, such as 15s", span(*range.start()), span(*range.end()))
    };
    span_ms.map(Duration::from_millis).ok_or_else(wrong)
}

/// Formats a duration as in the configuration.
fn span(span_ms: u64) -> String {
    let coarsest = SPAN_UNITS.iter().find(|(_, unit_ms)| span_ms.is_multiple_of(*unit_ms));
    coarsest.map_or_else(String::new, |(name, unit_ms)| format!("{}{name}", span_ms / unit_ms))
}

/// A setting whose value is read by `read` and applied to `progress` by `set`.
fn monitor_setting<B: Send + Sync + 'static, T: 'static>(
    progress: &Arc<B>,
    key: &str,
    takes: String,
    configured: String,
    read: fn(&str) -> Result<T, String>,
    set: fn(&B, T) -> Result<(), String>,
) -> RunTimeSetting {
    let progress = progress.clone();
    RunTimeSetting {
        key: key.to_owned(),
        family: Family::Settings,
        takes,
        configured,
        check: Box::new(move |text| read(text).map(|_| ())),
        apply: Box::new(move |text| set(&progress, read(text)?)),
    }
}

/// The node's own settings.
pub fn of_node(node: &Arc<NodeCore>) -> Vec<RunTimeSetting> {
    let progress = &node.handoff;
    let configured_rate = progress.bytes_per_second().map_or(NONE.to_owned(), |rate| rate.to_string());

    let mut settings = vec![
        monitor_setting(
            progress,
            "handoff.limit",
            format!("1 to {HANDOFF_LIMIT_MAX} transfers at a time"),
            progress.limit().to_string(),
            limit,
            |progress, limit| progress.set(Some(limit), None).map_err(|refusal| refusal.to_string()),
        ),
        monitor_setting(
            progress,
            "handoff.bytes_per_second",
            "bytes a second for each transfer, such as 64MiB, or none".to_owned(),
            configured_rate,
            rate,
            |progress, rate| progress.set(None, Some(rate)).map_err(|refusal| refusal.to_string()),
        ),
        monitor_setting(
            progress,
            "handoff.priority",
            "balanced, requests or transfers".to_owned(),
            progress.priority().to_string(),
            |text| text.parse::<TransferPriority>(),
            |progress, priority| {
                progress.set_priority(priority);
                Ok(())
            },
        ),
    ];

    settings.extend(of_repair(&node.repair));
    settings
}

/// The settings of anti-entropy. If the node was started without hash trees, the number of exchanges cannot be set.
fn of_repair(progress: &Arc<RepairMonitor>) -> Vec<RunTimeSetting> {
    let configured = progress.settings();
    let interval_ms = u64::try_from(configured.interval.as_millis()).unwrap_or(u64::MAX);

    let mut of_exchanges = monitor_setting(
        progress,
        "repair.exchanges",
        format!("0 to {REPAIR_EXCHANGES_MAX} comparisons at a time, for each service; 0 compares nothing"),
        if configured.enabled { configured.exchanges.to_string() } else { "0".to_owned() },
        exchanges,
        |progress, exchanges| {
            progress.change(|settings| settings.exchanges = exchanges);
            Ok(())
        },
    );
    if !configured.enabled {
        of_exchanges.check = Box::new(|text| match exchanges(text)? {
            0 => Ok(()),
            _ => Err(
                "this node keeps no trees to compare: configure repair.exchanges other than 0 for it, and \
                      start it again"
                    .to_owned(),
            ),
        });
    }

    vec![
        of_exchanges,
        monitor_setting(
            progress,
            "repair.items_per_second",
            format!("1 to {REPAIRS_EXCHANGE_MAX} items a second, for each comparison"),
            configured.items_per_second.to_string(),
            items_per_second,
            |progress, items| {
                progress.change(|settings| settings.items_per_second = items);
                Ok(())
            },
        ),
        monitor_setting(
            progress,
            "repair.interval",
            format!("a duration from {} to {}", span(REPAIR_INTERVAL_MS_MIN), span(REPAIR_INTERVAL_MS_MAX)),
            span(interval_ms),
            interval,
            |progress, interval| {
                progress.change(|settings| settings.interval = interval);
                Ok(())
            },
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::repair_monitor::RepairSettings;
    use ringwork_core::clock::hybrid::HybridTime;
    use ringwork_core::cluster::metadata::At;
    use ringwork_core::ids::ClusterId;

    fn number(text: &str) -> Result<(), String> {
        text.parse::<u8>().map(|_| ()).map_err(|_| "it takes a number".to_owned())
    }

    #[test]
    fn node_value_overrides_cluster_and_configuration_and_applies_once() {
        let applied = Arc::new(Mutex::new(Vec::new()));
        let heard = applied.clone();
        let settings = RunTimeSettings::new(vec![RunTimeSetting {
            key: "a".to_owned(),
            family: Family::Settings,
            takes: "a number".to_owned(),
            configured: "4".to_owned(),
            check: Box::new(number),
            apply: Box::new(move |text| {
                heard.lock().unwrap().push(text.to_owned());
                Ok(())
            }),
        }]);
        let me = NodeId([1; 16]);
        let mut metadata = Metadata::new(ClusterId([7; 16]));
        let now = HybridTime::at_ms(1);
        let at = At { life: metadata.begin_life(me, now), now };
        let shown = |settings: &RunTimeSettings| {
            let InForce { value, set_for } = settings.in_force(settings.find("a").unwrap());
            (value, set_for)
        };
        settings.apply(&metadata, me);
        assert_eq!(shown(&settings), ("4".to_owned(), None));
        metadata.set_setting(Family::Settings, ("a", None), "8", at).unwrap();
        settings.apply(&metadata, me);
        settings.apply(&metadata, me);
        assert_eq!(shown(&settings), ("8".to_owned(), Some(SetFor::Cluster)));
        metadata.set_setting(Family::Settings, ("a", Some(me)), "2", at).unwrap();
        settings.apply(&metadata, me);
        assert_eq!(shown(&settings), ("2".to_owned(), Some(SetFor::Node)));
        metadata.set_setting(Family::Settings, ("a", Some(me)), "of a later release", at).unwrap();
        settings.apply(&metadata, me);
        assert_eq!(shown(&settings), ("4".to_owned(), None));
        metadata.unset_setting(Family::Settings, "a", Some(me));
        settings.apply(&metadata, me);
        assert_eq!(*applied.lock().unwrap(), ["8", "2", "4", "8"]);
    }

    #[test]
    fn what_a_setting_of_transfers_takes() {
        assert_eq!((limit("1"), limit("64")), (Ok(1), Ok(64)));
        for text in ["0", "65", "", "many", "-1"] {
            assert!(limit(text).unwrap_err().contains("1 to 64"), "{text}");
        }
        assert_eq!((rate("none"), rate("1000000")), (Ok(None), Ok(Some(1_000_000))));
        assert_eq!((rate("64MiB"), rate("1 GiB")), (Ok(Some(64 << 20)), Ok(Some(1 << 30))));
        assert!(rate("MiB").is_err() && rate("99999999999TiB").is_err() && rate("64MB").is_err());
        assert!(rate("1").is_err() && rate("fast").is_err());
    }
    #[test]
    fn settings_of_anti_entropy_take_what_the_configuration_takes_and_count_at_once() {
        let progress = Arc::new(RepairMonitor::new(RepairSettings::default()));
        let settings = of_repair(&progress);
        let shown: Vec<_> = settings.iter().map(|one| (one.key.as_str(), one.configured.as_str())).collect();
        let configured =
            [("repair.exchanges", "2"), ("repair.items_per_second", "5000"), ("repair.interval", "15s")];
        assert_eq!(shown, configured);
        for (setting, text) in settings.iter().zip(["16", "1", "2m"]) {
            assert_eq!(((setting.check)(text), (setting.apply)(text)), (Ok(()), Ok(())), "{text}");
            assert_eq!((setting.check)(&setting.configured), Ok(()));
        }
        let set = progress.settings();
        assert_eq!((set.exchanges, set.items_per_second), (16, 1));
        assert_eq!((set.interval, set.compares()), (Duration::from_secs(120), true));
        assert_eq!((settings[0].apply)("0"), Ok(()));
        assert!(!progress.settings().compares());
        for (setting, texts) in settings.iter().zip([["17", "-1"], ["0", "100001"], ["999ms", "25h"]]) {
            for text in texts.into_iter().chain(["", "15 s", "2M", "99999999999999999d", "none"]) {
                assert!((setting.check)(text).unwrap_err().starts_with("it takes"), "{text}");
            }
        }
        for (text, milliseconds) in [("1d", 86_400_000), ("1500ms", 1500), ("90s", 90_000), ("1000ms", 1000)]
        {
            assert_eq!(interval(text), Ok(Duration::from_millis(milliseconds)));
            assert_eq!(interval(&span(milliseconds)), interval(text));
        }
    }

    #[test]
    fn a_node_that_keeps_no_trees_says_what_it_takes_to_compare() {
        let without = RepairSettings { enabled: false, ..RepairSettings::default() };
        let settings = of_repair(&Arc::new(RepairMonitor::new(without)));
        assert_eq!(settings[0].configured, "0");
        assert_eq!((settings[0].check)("0"), Ok(()));
        assert!((settings[0].check)("2").unwrap_err().contains("start it again"));
    }
}
