//! The settings of a node with chat, kv and search.

#[doc(hidden)]
pub use crate::services::chat::settings::{ChatSettings, RetentionSettings};
#[doc(hidden)]
pub use crate::services::kv::settings::{DeleteMode, KvSettings};
#[doc(hidden)]
pub use crate::services::search::settings::SearchSettings;
#[doc(hidden)]
pub use ringwork_node::settings::*;
pub use ringwork_node::settings::{Override, SettingsError, Sources};

use ringwork_node::settings as node;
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
    /// The sections `module.NAME`: settings of modules that a program adds, by their names. Settings
    /// that have no field above are here, too, under their full keys, unless they have their default value.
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
        let node::Loaded { settings, origins, .. } = node::Settings::load(sources)?;
        let (chat, kv, search) = (settings.section(), settings.section(), settings.section());
        let node::Settings {
            node,
            http,
            cluster,
            security,
            store,
            quorum,
            handoff,
            repair,
            runtime,
            log,
            module,
            mut declared,
            ..
        } = settings;
        let mut settings = Self {
            node,
            http,
            cluster,
            security,
            store,
            quorum,
            handoff,
            repair,
            runtime,
            chat,
            kv,
            search,
            log,
            module,
        };

        // Default values stay out, so that settings without any source equal `Settings::default()`.
        declared.retain(|key, value| settings.value(key).as_ref() != Some(value));
        settings.module.extend(declared);
        Ok(Loaded { settings, origins })
    }

    /// The value of a key as JSON, or `None` if there is no such key.
    pub fn value(&self, key: &str) -> Option<serde_json::Value> {
        let tree = serde_json::to_value(self).ok()?;
        let field = key.split('.').try_fold(&tree, |table, part| table.get(part));
        let given = field.or_else(|| self.module.get(key).filter(|_| key.contains('.'))).cloned();
        given.or_else(|| keys().find(|known| known.name == key).map(|known| (known.default)()))
    }
}

impl From<&Settings> for node::Settings {
    fn from(settings: &Settings) -> Self {
        let Settings {
            node,
            http,
            cluster,
            security,
            store,
            quorum,
            handoff,
            repair,
            runtime,
            chat,
            kv,
            search,
            log,
            module,
        } = settings.clone();
        let mut all = Self::default();
        (all.node, all.http, all.cluster, all.security, all.store) = (node, http, cluster, security, store);
        (all.quorum, all.handoff, all.repair, all.runtime, all.log) = (quorum, handoff, repair, runtime, log);

        (all.declared, all.module) = module.into_iter().partition(|(key, _)| key.contains('.'));
        chat.write(&mut all.declared);
        kv.write(&mut all.declared);
        search.write(&mut all.declared);
        all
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
}
