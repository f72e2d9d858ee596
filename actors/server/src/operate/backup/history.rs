//! Which parts were undeleted or rolled back, and from which backup. Items cannot tell what a rollback has removed from
//! what a client has deleted, so an undelete asks here. A backup has these entries, too: what it lacks came after it.

use super::origins::Origin;
use super::routes::{Merged, must_serve, refusal};
use actix_web::web::Payload;
use actix_web::{HttpRequest, web};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_cluster::backup;
use ringwork_cluster::context::metadata;
use ringwork_core::cluster::metadata::{At, EntryRefusal, Metadata, NamespaceName};
use ringwork_http::front::changes::needed;
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem};
use ringwork_replication::RECOVERIES;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;

/// The route that records an undelete or a rollback in the cluster's metadata.
pub const PATH: &str = "/admin/restore/history";
/// With more parts or a longer prefix, a rollback counts for its whole module.
const PARTS_MAX: usize = 32;
const PREFIX_CHARS_MAX: usize = 400;
const ORIGIN_BYTES_MAX: usize = 128;
const EXAMPLE: &str = r#"{"module": "kv", "prefixes": [""], "is_rollback": true, "backup": {…}}"#;

/// An undelete or a rollback of one module.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Run {
    /// The name of the module.
    pub module: String,
    /// How the keys of its parts begin, in base64.
    pub prefixes: BTreeSet<String>,
    /// True for a rollback, false for an undelete.
    pub is_rollback: bool,
    /// The backup from which the data came.
    pub backup: Origin,
}

/// The last run for a part, under `MODULE/rollback/PREFIX` or `MODULE/undelete/`.
#[derive(Serialize, Deserialize)]
pub struct Last {
    at_ms: u64,
    /// The backup that this run used.
    pub backup: Origin,
}

/// Whether the parts can be noted one by one.
pub fn fits(prefixes: &BTreeSet<String>) -> bool {
    prefixes.len() <= PARTS_MAX && prefixes.iter().all(|prefix| prefix.len() <= PREFIX_CHARS_MAX)
}

pub(super) async fn note(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Merged, Problem> {
    Query::parse_only(&request, &[])?;
    let run: Run = needed(&state, &request, payload, EXAMPLE).await?;
    must_serve(&state)?;

    let is_valid = backup::services(&state.core).contains(&&*run.module)
        && run.prefixes.iter().all(|prefix| STANDARD.decode(prefix).is_ok())
        && run.backup.cluster.len() + run.backup.begun.len() <= ORIGIN_BYTES_MAX;
    if !is_valid {
        return Err(Problem::bad_request(
            "bad-body",
            "it needs a module of this node, prefixes in base64, and a backup",
        ));
    }

    let (merged, now_ms) = (run.prefixes.len(), state.core.clock.wall_ms());
    let change = metadata::change(&state.core, move |metadata, at| {
        let mut changed = metadata.clone();
        run.store(&mut changed, now_ms, at).map_err(refusal)?;
        *metadata = changed;
        Ok(())
    });
    change.await.map(|_| Merged { merged }).map_err(Problem::administration)
}

impl Run {
    fn store(self, metadata: &mut Metadata, now_ms: u64, at: At) -> Result<(), EntryRefusal> {
        let name = NamespaceName::try_from(RECOVERIES)?;
        let start = format!("{}/{}/", self.module, if self.is_rollback { "rollback" } else { "undelete" });
        let keys = metadata.namespace(&name).into_iter().flat_map(|all| all.keys());
        let known = keys.filter_map(|key| key.strip_prefix(&start)).filter(|prefix| !prefix.is_empty());
        let all = known.map(str::to_owned).chain(self.prefixes.clone()).collect();

        // After an undelete, another one is only tried first. That costs time, so it needs no parts.
        let prefixes = if self.is_rollback && fits(&all) { self.prefixes } else { [String::new()].into() };
        for key in prefixes.into_iter().map(|prefix| format!("{start}{prefix}")) {
            let before = metadata
                .namespace(&name)
                .and_then(|all| serde_json::from_slice::<Last>(all.value(&key)?).ok());
            let at_ms = now_ms.max(before.map_or(0, |before| before.at_ms.saturating_add(1)));
            metadata.put(
                &name,
                &key,
                json!(Last { at_ms, backup: self.backup.clone() }).to_string().into(),
                at,
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::clock::hybrid::HybridTime;
    use ringwork_core::ids::{ClusterId, NodeId};

    #[test]
    fn many_parts_count_as_their_module() {
        let mut metadata = Metadata::new(ClusterId([0; 16]));
        let at = At { life: metadata.begin_life(NodeId([0; 16]), HybridTime(1)), now: HybridTime(1) };
        let origin = Origin { cluster: String::new(), begun: String::new(), number: 0 };
        for number in 0..2 * PARTS_MAX as u8 {
            let (prefixes, backup) = ([STANDARD.encode([number])].into(), origin.clone());
            Run { module: "kv".into(), prefixes, is_rollback: true, backup }
                .store(&mut metadata, 5, at)
                .unwrap();
        }

        let (_, all) = metadata.namespaces().next().unwrap();
        assert!(all.keys().count() == PARTS_MAX + 1 && all.value("kv/rollback/").is_some());
    }
}
