//! A node's settings: their definitions, sources and validation. They are loaded once, before anything starts. The
//! caller passes in the environment and the command line.
//!
//! `ringwork config reference` describes every setting.
//!
//! Reading order: `schema` (the node's settings), `declared` (those of modules), `keys`, `table` (lookup), `kind`,
//! `values`, `endpoint` (value types), `sources`, `file`, `layer` (where values come from), `problem` (errors),
//! `reference`.

mod declared;
mod endpoint;
mod file;
mod keys;
mod kind;
mod layer;
pub(crate) mod methods;
mod problem;
#[doc(hidden)]
pub mod production;
mod reference;
#[doc(hidden)]
pub mod resources;
mod schema;
pub(crate) mod scrub;
pub mod shared;
mod sources;
pub(crate) mod streams;
mod table;
mod values;
pub(crate) mod visitors;
#[doc(hidden)]
pub mod workflows;

#[doc(hidden)]
pub use declared::{Rule, SettingsOfModule};
#[doc(hidden)]
pub use endpoint::is_endpoint;
#[doc(hidden)]
pub use file::CONFIG_FILE_BYTES_MAX;
#[doc(hidden)]
pub use keys::{ENVIRONMENT_PREFIX, ENVIRONMENT_SEPARATOR, Key, Section, SectionValues, Values, read_field};
#[doc(hidden)]
pub use kind::{
    Kind, LOCATION_CHARACTERS_MAX, LOG_FILTER_BYTES_MAX, NODE_NAME_CHARACTERS_MAX, PATH_BYTES_MAX,
};
#[doc(hidden)]
pub use problem::{Origin, PROBLEMS_MAX, Problem, Stated};
#[doc(hidden)]
pub use reference::{reference, toml_value};
#[doc(hidden)]
pub use schema::{
    ClusterSettings, HandoffSettings, HttpSettings, LogSettings, NodeSettings, QuorumSettings,
    RepairSettings, RuntimeSettings, SecuritySettings, StoreSettings,
};
#[doc(hidden)]
pub use sources::environment;
#[doc(hidden)]
pub use table::{keys, sections};
#[doc(hidden)]
pub use values::{
    Durability, Engine, LogFormat, QuorumSetting, Rate, RetentionAge, Size, Span, TransferPriority,
    ValueError,
};

pub use problem::SettingsError;
pub use sources::{Override, Sources};

use config::builder::DefaultState;
use config::{ConfigBuilder, ConfigError};
use problem::Problems;
use std::collections::BTreeMap;

/// All settings of a node. Ranges and relations between fields are guaranteed only for values from [`Settings::load`];
/// values built manually are not checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
    /// The section `log`.
    pub log: LogSettings,
    /// The sections `module.NAME`: settings of modules that a program adds, by their names.
    pub module: BTreeMap<String, serde_json::Value>,
    /// The values of declared sections. Read them with [`Self::section`].
    #[doc(hidden)]
    pub declared: Values,
}

/// The effective settings and the origin of each value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
        let settings = match Self::assemble(builder) {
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

    fn assemble(layers: ConfigBuilder<DefaultState>) -> Result<Self, Box<dyn std::error::Error>> {
        let merged = layers.build()?;
        let values = keys().map(|key| Ok((key.name.to_owned(), merged.get(key.name)?)));
        let values = values.collect::<Result<Values, ConfigError>>()?;

        let mut declared = Values::new();
        for of_module in declared::all() {
            (of_module.copy)(&values, &mut declared)?;
        }
        let module = match merged.get("module") {
            Err(ConfigError::NotFound(_)) => BTreeMap::new(),
            found => found?,
        };

        Ok(Self {
            node: SectionValues::read(&values)?,
            http: SectionValues::read(&values)?,
            cluster: SectionValues::read(&values)?,
            security: SectionValues::read(&values)?,
            store: SectionValues::read(&values)?,
            quorum: SectionValues::read(&values)?,
            handoff: SectionValues::read(&values)?,
            repair: SectionValues::read(&values)?,
            runtime: SectionValues::read(&values)?,
            log: SectionValues::read(&values)?,
            module,
            declared,
        })
    }

    /// A section that a module has declared.
    #[doc(hidden)]
    pub fn section<T: SectionValues>(&self) -> T {
        let section = T::read(&self.declared);
        debug_assert!(section.is_ok(), "declared values are written by their own structs");
        section.unwrap_or_default()
    }

    /// The value of a key as JSON, or `None` if there is no such key.
    pub fn value(&self, key: &str) -> Option<serde_json::Value> {
        if let Some(path) = key.strip_prefix("module.") {
            let mut parts = path.split('.');
            let section = self.module.get(parts.next()?)?;
            return parts.try_fold(section, |table, part| table.get(part)).cloned();
        }

        let mut values = self.declared.clone();
        self.node.write(&mut values);
        self.http.write(&mut values);
        self.cluster.write(&mut values);
        self.security.write(&mut values);
        self.store.write(&mut values);
        self.quorum.write(&mut values);
        self.handoff.write(&mut values);
        self.repair.write(&mut values);
        self.runtime.write(&mut values);
        self.log.write(&mut values);
        values.remove(key).or_else(|| keys().find(|known| known.name == key).map(|known| (known.default)()))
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
        let Settings { http, cluster, quorum, .. } = &self.settings;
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
        ];
        let of_modules = declared::all().into_iter().filter_map(|declared| declared.rule);
        let of_modules =
            of_modules.map(|rule| ((rule.holds)(&self.settings), rule.key, rule.relation, rule.other));

        for (holds, key, relation, other) in rules.into_iter().chain(of_modules) {
            // A rejected value leaves the lower layer's value in place, which must not be reported as a conflict.
            if !holds && !problems.concern(key) && !problems.concern(other) {
                problems.add(|| Problem::Contradiction {
                    stated: self.stated(key),
                    relation,
                    other: self.stated(other),
                });
            }
        }
        let not_found = cluster.address.ip().is_unspecified() && cluster.advertise.is_empty();
        if not_found && !["cluster.address", "cluster.advertise"].iter().any(|key| problems.concern(key)) {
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
