//! A node's settings: their definitions, sources and validation. They are loaded once, before anything starts. The
//! caller passes in the environment and the command line.
//!
//! Reading order: `schema` (every setting), `keys`, `table` (lookup), `kind`, `values`, `endpoint` (value types),
//! `sources`, `file`, `layer` (where values come from), `problem` (errors), `reference`.

mod endpoint;
mod file;
mod keys;
mod kind;
mod layer;
mod problem;
mod reference;
mod schema;
mod sources;
mod table;
mod values;

pub use file::CONFIG_FILE_BYTES_MAX;
pub use keys::{ENVIRONMENT_PREFIX, ENVIRONMENT_SEPARATOR, Key, Section};
pub use kind::{
    Kind, LOCATION_CHARACTERS_MAX, LOG_FILTER_BYTES_MAX, NODE_NAME_CHARACTERS_MAX, PATH_BYTES_MAX,
};
pub use problem::{Origin, PROBLEMS_MAX, Problem, SettingsError, Stated};
pub use reference::{reference, toml_value};
pub use schema::{
    ChatSettings, ClusterSettings, HandoffSettings, HttpSettings, KvSettings, LogSettings, NodeSettings,
    QuorumSettings, RepairSettings, RetentionSettings, RuntimeSettings, SearchSettings, SecuritySettings,
    StoreSettings,
};
pub use sources::{Override, Sources, environment};
pub use table::{keys, sections};
pub use values::{
    DeleteMode, Durability, Engine, LogFormat, QuorumSetting, Rate, RetentionAge, Size, Span,
    TransferPriority, ValueError,
};

use problem::Problems;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// All settings of a node. Ranges and relations between fields are guaranteed only for values from [`Settings::load`];
/// values built manually are not checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The section `node`.
    pub node: NodeSettings,
    /// The section `http`.
    pub http: HttpSettings,
    /// The section `cluster`.
    pub cluster: ClusterSettings,
    /// The section `security`.
    pub security: SecuritySettings,
    /// The section `store`.
    pub store: StoreSettings,
    /// The section `quorum`.
    pub quorum: QuorumSettings,
    /// The section `handoff`.
    pub handoff: HandoffSettings,
    /// The section `repair`.
    pub repair: RepairSettings,
    /// The section `runtime`.
    pub runtime: RuntimeSettings,
    /// The section `chat`.
    pub chat: ChatSettings,
    /// The section `kv`.
    pub kv: KvSettings,
    /// The section `search`.
    pub search: SearchSettings,
    /// The section `log`.
    pub log: LogSettings,
    /// The sections `module.NAME`: settings of modules that a program adds, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub module: BTreeMap<String, serde_json::Value>,
}

/// The effective settings and the origin of each value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// The settings.
    pub settings: Settings,
    /// The origin of every key's value.
    pub origins: BTreeMap<String, Origin>,
}

impl Settings {
    /// Reads and merges all layers and validates the result. All problems are reported together, including invalid
    /// values that a higher layer overrides.
    pub fn load(sources: &Sources) -> Result<Loaded, SettingsError> {
        let mut problems = Problems::default();
        let layers = sources::read(sources, &mut problems);
        let mut origins = BTreeMap::new();
        for layer in &layers {
            origins.extend(layer.origins().map(|(key, origin)| (key.to_owned(), origin.clone())));
        }
        let mut builder = config::Config::builder();
        for layer in layers {
            builder = builder.add_source(layer);
        }
        let settings = match builder.build().and_then(config::Config::try_deserialize) {
            Ok(settings) => settings,
            Err(error) => {
                problems.add(|| Problem::NotAssembled { reason: error.to_string() });
                Settings::default()
            }
        };
        let loaded = Loaded { settings, origins };
        loaded.contradictions(&mut problems);
        problems.into_result().map(|()| loaded)
    }

    /// The value of a key as JSON, or `None` if there is no such key.
    pub fn value(&self, key: &str) -> Option<serde_json::Value> {
        let tree = serde_json::to_value(self).ok()?;
        key.split('.').try_fold(&tree, |table, part| table.get(part)).cloned()
    }
}

impl Loaded {
    /// Every key in the order of the reference file, with its value and the value's origin.
    pub fn values(&self) -> impl Iterator<Item = (&'static Key, serde_json::Value, Origin)> {
        keys().map(|key| {
            let value = self.settings.value(key.name).unwrap_or_default();
            (key, value, self.origins.get(key.name).cloned().unwrap_or(Origin::Default))
        })
    }

    /// Reports conflicts between values that are individually valid.
    fn contradictions(&self, problems: &mut Problems) {
        let Settings { http, cluster, quorum, chat, kv, .. } = &self.settings;
        let n_val = quorum.n_val;
        let rules = [
            (quorum.r.resolve(n_val) <= n_val, "quorum.r", "at most", "quorum.n_val"),
            (quorum.w.resolve(n_val) <= n_val, "quorum.w", "at most", "quorum.n_val"),
            (
                cluster.ring_size == 0 || n_val as u64 <= u64::from(cluster.ring_size),
                "quorum.n_val",
                "at most",
                "cluster.ring_size",
            ),
            (
                http.address.port() == 0 || http.address != cluster.address,
                "cluster.address",
                "another address or port than",
                "http.address",
            ),
            (
                chat.text_bytes_max < http.body_bytes_max,
                "chat.text_bytes_max",
                "less than",
                "http.body_bytes_max",
            ),
            (kv.siblings_warn < kv.siblings_max, "kv.siblings_warn", "less than", "kv.siblings_max"),
        ];
        for (holds, key, relation, other) in rules {
            // A rejected value leaves the lower layer's value in place, which must not be reported as a conflict.
            if !holds && !problems.concern(key) && !problems.concern(other) {
                problems.add(|| Problem::Contradiction {
                    stated: self.stated(key),
                    relation,
                    other: self.stated(other),
                });
            }
        }
        let nowhere = cluster.address.ip().is_unspecified() && cluster.advertise.is_empty();
        if nowhere && !["cluster.address", "cluster.advertise"].iter().any(|key| problems.concern(key)) {
            problems.add(|| Problem::Impractical {
                stated: self.stated("cluster.address"),
                why: "listens on all addresses, and other nodes cannot be told which to use; name one in \
                      cluster.advertise, such as 10.0.0.1:8099",
            });
        }
    }

    fn stated(&self, key: &str) -> Stated {
        Stated {
            key: key.to_owned(),
            value: toml_value(&self.settings.value(key).unwrap_or_default()),
            origin: self.origins.get(key).cloned().unwrap_or(Origin::Default),
        }
    }
}
