//! The settings that linked clusters compare. One that deletes data would delete at the other cluster, too, so a link
//! does not send from the stricter side. Any other one can only keep a cluster from serving what it has got.

use super::Replication;
use super::notes::{self, Pair};
use serde::{Deserialize, Serialize};

/// A setting of a module. A lower value allows less.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Limit {
    name: String,
    value: u64,
    shown: String,
    deletes: bool,
}

impl Limit {
    /// `shown` is the value as an operator writes it.
    pub fn new(name: &str, value: u64, shown: impl ToString) -> Self {
        Self { name: name.to_owned(), value, shown: shown.to_string(), deletes: false }
    }

    /// What is beyond this limit gets deleted.
    pub fn deleting(self) -> Self {
        Self { deletes: true, ..self }
    }

    /// For a limit that a target has had.
    pub(super) fn loss_at_target(&self) -> String {
        format!(
            "the target has deleted by {} = {}, and may lack data that the source has. Keep the source, and replace \
             the target by an empty cluster. 'resume --accept-old-data' at the source only ends this warning",
            self.name, self.shown
        )
    }

    fn among<'a>(&self, theirs: &'a [Self]) -> Option<&'a Self> {
        theirs.iter().find(|their| their.name == self.name)
    }

    fn deletes_more_than(&self, theirs: &[Self]) -> bool {
        self.deletes && self.among(theirs).is_some_and(|their| self.value < their.value)
    }

    fn described(&self, theirs: &[Self]) -> String {
        let there = self.among(theirs).map_or("", |their| &their.shown);
        format!("{} is {} at the source and {there} at the target", self.name, self.shown)
    }
}

/// What a cluster remembers of the limits that delete.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KnownLimits {
    /// Those of the other cluster, as last heard.
    pub(super) theirs: Vec<Limit>,
    /// The last values that both have had. To keep one of them while the other side is raised first is no harm.
    pub(super) agreed: Vec<Limit>,
    /// With these this cluster has deleted more. Its deletions stay when they are raised again.
    pub(super) stricter: Vec<Limit>,
    /// Those of them that the operator of the source has accepted. They still must not reach the source.
    pub(super) accepted: Vec<Limit>,
}

impl KnownLimits {
    /// The limits by which a target has lost data, unless that is accepted.
    pub(super) fn losses(mut self) -> Vec<Limit> {
        self.stricter.retain(|limit| !self.accepted.contains(limit));
        self.stricter
    }

    fn after(mut self, ours: &[Limit], theirs: &[Limit]) -> Self {
        let ours = || ours.iter().filter(|own| own.deletes);
        for own in ours().filter(|own| own.among(theirs).is_some_and(|their| their.value == own.value)) {
            self.agreed.retain(|agreed| agreed.name != own.name);
            self.agreed.push(own.clone());
        }
        self.agreed.sort_by_key(|agreed| agreed.name.clone());

        let is_lowered = |own: &&Limit| own.among(&self.agreed).is_none_or(|agreed| own.value < agreed.value);
        self.stricter.extend(ours().filter(is_lowered).cloned());
        self.stricter.retain(|own| own.deletes_more_than(theirs));
        self.stricter.sort_by_key(|own| (own.name.clone(), own.value));
        self.stricter.dedup_by_key(|own| own.name.clone());

        self.accepted.retain(|limit| self.stricter.contains(limit));
        Self { theirs: ours().filter_map(|own| own.among(theirs)).cloned().collect(), ..self }
    }
}

/// The source's limits that differ at the target.
fn differing<'a>(ours: &'a [Limit], theirs: &'a [Limit]) -> impl Iterator<Item = &'a Limit> {
    ours.iter().filter(|own| own.among(theirs).is_some_and(|their| their.value != own.value))
}

/// For a start: this node deletes by its limits also while no other cluster hears of that.
pub(super) async fn remember_own_limits(replication: &Replication) -> Result<(), String> {
    let directory = replication.directory()?;
    let targets = directory.links.values().flat_map(|link| replication.pairs_of(link));
    for other in Vec::from_iter(targets.chain(replication.sources(&directory))) {
        remember_limits(
            replication,
            other,
            &notes::limits(&replication.node.metadata.current(), other).theirs,
        )
        .await?;
    }
    Ok(())
}

pub(super) async fn remember_limits(
    replication: &Replication,
    other: Pair,
    theirs: &[Limit],
) -> Result<(), String> {
    let before = notes::limits(&replication.node.metadata.current(), other);
    let after = before.clone().after(&replication.host.limits(other.1), theirs);
    if after == before {
        return Ok(());
    }
    let stored = replication.change_with_notes(move |_, notes| notes.set_limits(other, &after));
    stored.await.map_err(|refusal| refusal.detail)
}

/// Fails if this cluster deletes, or has deleted, what the target keeps.
pub(super) fn check_limits(replication: &Replication, target: Pair, theirs: &[Limit]) -> Result<(), String> {
    let ours = replication.host.limits(target.1);
    let earlier = notes::limits(&replication.node.metadata.current(), target).stricter;
    let Some(stricter) = ours.iter().chain(&earlier).find(|own| own.deletes_more_than(theirs)) else {
        return Ok(());
    };

    let Limit { name, shown, .. } = stricter;
    Err(match ours.contains(stricter) {
        true => format!(
            "{name} is {shown} here, and the target keeps more, so the link would delete there; make them equal"
        ),
        false => format!(
            "{name} was {shown} here, and what that has deleted would be deleted at the target, too. To keep it, \
             move the clients there, and replace this cluster by an empty one. To delete it there for good, use \
             --accept-old-data here"
        ),
    })
}

/// For a new link, limits that delete must be equal. Otherwise the link back would delete, after a failover.
pub(super) fn check_limits_of_new_link(
    replication: &Replication,
    target: Pair,
    theirs: &[Limit],
    accepts_old_data: bool,
) -> Result<(), String> {
    if let Some(own) = differing(&replication.host.limits(target.1), theirs).find(|own| own.deletes) {
        return Err(format!(
            "{}; links carry deletions, so the stricter one would delete at both. Make them equal",
            own.described(theirs)
        ));
    }
    if accepts_old_data { Ok(()) } else { check_limits(replication, target, theirs) }
}

/// A line for each limit that differs at the target.
pub(super) fn differing_limits(replication: &Replication, module: &str, theirs: &[Limit]) -> Vec<String> {
    differing(&replication.host.limits(module), theirs).map(|own| own.described(theirs)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether deletions are remembered after these values of this cluster and the other one.
    fn is_stricter(steps: &[(u64, u64)]) -> bool {
        let limit = |value| [Limit::new("count", value, value).deleting()];
        let known = steps.iter().fold(KnownLimits::default(), |known, (ours, theirs)| {
            known.after(&limit(*ours), &limit(*theirs))
        });
        !known.stricter.is_empty()
    }

    #[test]
    fn only_a_lowered_limit_is_remembered() {
        assert!(is_stricter(&[(9, 9), (2, 9), (9, 9)]));
        assert!(!is_stricter(&[(9, 9), (2, 9), (2, 2)]));
        assert!(!is_stricter(&[(2, 2), (2, 9), (9, 9)]));
    }
}
