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

/// The source's limits that differ at the target.
fn differing<'a>(ours: &'a [Limit], theirs: &'a [Limit]) -> impl Iterator<Item = &'a Limit> {
    ours.iter().filter(|own| own.among(theirs).is_some_and(|their| their.value != own.value))
}

impl Replication {
    /// A line for each limit that differs at the target.
    pub(super) fn differing_limits(&self, module: &str, theirs: &[Limit]) -> Vec<String> {
        differing(&self.host.limits(module), theirs).map(|own| own.described(theirs)).collect()
    }

    /// For a new link, limits that delete must be equal. Otherwise the link back would delete, after a failover.
    pub(super) fn check_limits_of_new_link(
        &self,
        target: Pair,
        theirs: &[Limit],
        accepts_old_data: bool,
    ) -> Result<(), String> {
        if let Some(own) = differing(&self.host.limits(target.1), theirs).find(|own| own.deletes) {
            return Err(format!(
                "{}; links carry deletions, so the stricter one would delete at both. Make them equal",
                own.described(theirs)
            ));
        }
        if accepts_old_data { Ok(()) } else { self.check_limits(target, theirs) }
    }

    /// Fails if this cluster deletes, or has deleted, what the target keeps.
    pub(super) fn check_limits(&self, target: Pair, theirs: &[Limit]) -> Result<(), String> {
        let Some(stricter) = self.stricter_limits(target, theirs).into_iter().next() else { return Ok(()) };
        let (name, shown) = (&stricter.name, &stricter.shown);
        let verb = if self.host.limits(target.1).contains(&stricter) { "is" } else { "was" };
        Err(format!(
            "{name} {verb} {shown} here, and the target keeps more. The link would delete there what that has deleted \
             here. If that is right, set the same there; or raise it here, and use --accept-old-data. Otherwise \
             replace this cluster by an empty one"
        ))
    }

    /// The strictest value of each limit, now or earlier, with which this cluster deletes more than the other one.
    fn stricter_limits(&self, other: Pair, theirs: &[Limit]) -> Vec<Limit> {
        let mut all = notes::stricter_limits(&self.node.metadata.current(), other);
        all.extend(self.host.limits(other.1));
        all.retain(|own| own.deletes_more_than(theirs));
        all.sort_by_key(|own| (own.name.clone(), own.value));
        all.dedup_by_key(|own| own.name.clone());
        all
    }

    /// Stores those limits, because their deletions stay when they are raised again.
    pub(super) async fn remember_limits(&self, other: Pair, theirs: &[Limit]) -> Result<(), String> {
        let stricter = self.stricter_limits(other, theirs);
        if stricter == notes::stricter_limits(&self.node.metadata.current(), other) {
            return Ok(());
        }
        let stored = self.change_with_notes(move |_, notes| notes.set_stricter_limits(other, &stricter));
        stored.await.map_err(|refusal| refusal.detail)
    }
}
