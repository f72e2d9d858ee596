//! Compares this program's indexes with those of the cluster: their definitions, and the terms of each key.

use super::report::Report;
use super::{Kinds, failed};
use crate::call::api::entity::Index;
use crate::call::api::method::Kind;
use crate::group::operate::indexes::StoredIndex;
use crate::service::admin::{INDEXES, StoredIndexes};
use crate::store::indexes::{Terms, UNINDEXED, label};
use crate::store::rows::Address;
use ringwork_server::command::client::{CliError, NodeClient};
use std::collections::BTreeSet;

/// Returns `None` if a node runs a release that cannot tell.
pub(super) async fn fetch(client: &NodeClient) -> Result<Option<StoredIndexes>, CliError> {
    let answer = match client.get(INDEXES).await {
        Err(CliError::Refused { code: Some(code), .. }) if code == "no-such-route" => return Ok(None),
        answer => answer?,
    };
    let stored: StoredIndexes = serde_json::from_value(answer).map_err(failed)?;
    Ok(stored.has_terms.then_some(stored))
}

/// The stored forms of an index with which this program goes on.
fn usable<'a>(
    all: &'a StoredIndexes,
    kind: &'a Kind,
    index: &'a Index,
) -> impl Iterator<Item = &'a StoredIndex> {
    let own = all.indexes.iter().filter(|it| it.entity == kind.name && it.name == index.name);
    own.filter(|it| index.continued(&it.definitions).is_some())
}

fn built_groups(all: &StoredIndexes, kind: &Kind, index: &Index) -> usize {
    usable(all, kind, index).map(|it| it.built_groups).sum()
}

/// Warns of the queries that would be refused during the deploy. Nobody relies on a new index yet.
pub(super) fn check_definitions(all: &StoredIndexes, kinds: &Kinds, report: &mut Report) {
    for stored in &all.indexes {
        let Some(kind) = kinds.get(stored.entity.as_str()) else { continue };
        let name = &stored.name;

        let why = match kind.indexes.iter().find(|index| index.name == name) {
            Some(index) if index.continued(&stored.definitions).is_some() => {
                if built_groups(all, kind, index) >= all.groups {
                    continue;
                }
                format!(
                    "the cluster is still building {name}, so its terms were not compared; check again afterwards"
                )
            }
            Some(_) => format!(
                "all nodes will refuse queries of {name} until the deploy has ended and the index is rebuilt, because \
                 its version, its type or the entity's conversions have changed"
            ),
            None => format!("this program lacks the index {name}, so old nodes will refuse its queries, too"),
        };
        report.warn_of_entity(kind.name, &format!("index {name}"), why);
    }
}

/// Checks that the indexes which go on would find a key by the same terms.
pub(super) fn check_terms(
    stored_indexes: &StoredIndexes,
    kind: &Kind,
    address: &Address,
    [stored, computed]: [&Terms; 2],
    report: &mut Report,
) {
    // The leader computes the terms of such a key again by itself.
    if stored.with_label(UNINDEXED).next().is_some() {
        return;
    }

    for index in kind.indexes {
        if built_groups(stored_indexes, kind, index) < stored_indexes.groups {
            continue;
        }

        // Groups can have the index under different definitions. A key has terms under only one of them.
        let labels = BTreeSet::from_iter(
            usable(stored_indexes, kind, index).map(|it| label(&it.name, it.definitions[0])),
        );
        if !labels.iter().flat_map(|label| stored.with_label(label)).eq(computed.with_label(&index.label())) {
            let why = "its stored terms differ from those that this program computes, so queries would be wrong; \
                       raise the version, as in `#[index(version = 2)]`";
            report.error(address, &format!("index {}", index.name), why.to_owned());
        }
    }
}
