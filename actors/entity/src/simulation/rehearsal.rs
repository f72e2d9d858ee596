//! Begins a simulated upgrade with keys of a real backup.

use super::upgrade::Rollout;
use super::{Client, run_with_faults};
use crate::call::api::entity::Value;
use crate::call::api::flow::host::STEP_STUBS;
use crate::call::wire::encoding::encode;
use crate::error::EntityError;
use crate::group::node_state::NodeState;
use crate::group::operate::backup;
use crate::service::routes::Registered;
use crate::store::rows::{AT_ONCE, Address, CALL_RECEIPT, join};
use bytes::Bytes;
use ringwork_backup::extract::{Extract, Selection};
use ringwork_backup::storage::StorageArguments;
use ringwork_core::module::call_id::CallId;
use ringwork_core::wire::blob::Blob;
use ringwork_runtime::node::NodeBuilder;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// Each simulated node keeps its copy in memory, for each seed that runs.
const ROW_BYTES_MAX: usize = 64 * 1024 * 1024;
const RESTORED_AT_A_TIME_BYTES: usize = 64 * 1024;
const BEGIN_ATTEMPTS_MAX: u32 = 60;
const RESTORE_ID: &str = "rehearsal";

type Portions = Vec<Vec<Bytes>>;
type Stub = Arc<dyn Fn(CallId) -> Result<Blob, String> + Send + Sync>;

/// Keys of a real backup, with their collections, timers, messages and runs, for a simulated deploy.
///
/// **No real step or effect runs.** Each step needs a stub, and an effect without one succeeds at once. Methods do run,
/// so share test doubles in place of any clients that they use.
#[derive(Clone)]
pub struct Rehearsal {
    /// The items of the backup, in the portions in which they are restored.
    portions: Arc<Portions>,
    /// The simulated clocks begin here, so that timers are as far away as they were.
    pub(super) taken_ms: u64,
    steps: BTreeMap<String, Stub>,
    pub(super) effects: fn(NodeBuilder) -> NodeBuilder,
}

/// `name` is `ENTITY/KEY`, or `ENTITY` for all its keys.
fn is_named(address: &Address, name: &str) -> bool {
    name.split_once('/').map_or(name == address.entity(), |parts| parts == address.parts())
}

fn read_portions(directory: &Path, names: &[&str]) -> Result<(Portions, u64), Box<dyn std::error::Error>> {
    let owned = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
    let has =
        move |row: &[u8]| Address::of_row(row).is_some_and(|it| owned.iter().any(|name| is_named(&it, name)));
    let all_rows = join(&[&[AT_ONCE]])..join(&[&[CALL_RECEIPT]]);
    let selection = Selection { ranges: vec![all_rows], has: Box::new(has) };
    let (extract, taken_ms) = Extract::of_backup(
        &StorageArguments::default().place(directory)?,
        None,
        ringwork_store::groups::SERVICE,
        selection,
    )?;

    let mut unseen = names.to_vec();
    let mut note_row = |row: &Bytes| {
        unseen.retain(|name| Address::of_row(row).is_none_or(|address| !is_named(&address, name)));
        true
    };
    let mut reader = extract.read(&[])?;
    let mut portions = BTreeMap::<usize, Vec<Bytes>>::new();
    let mut bytes = 0;
    while let Some(item) = reader.next_if(&mut note_row)? {
        bytes += item.len();
        EntityError::limit("or more bytes in the chosen keys", bytes, ROW_BYTES_MAX)?;
        portions.entry(bytes / RESTORED_AT_A_TIME_BYTES).or_default().push(item);
    }

    match unseen.first() {
        Some(name) => {
            Err(format!("it has no {name:?}. A renamed entity is stored under its former name").into())
        }
        None if names.is_empty() => Err("name at least one entity or key".into()),
        None => Ok((portions.into_values().collect(), taken_ms)),
    }
}

impl Rehearsal {
    /// Reads keys from the latest backup or the archive in a directory. A name is `orders/17` for one key, or `stock`
    /// for all keys of an entity. It panics if the backup cannot be read, or lacks one of them.
    pub fn from_backup(directory: impl AsRef<Path>, names: &[&str]) -> Self {
        let directory = directory.as_ref();
        let (portions, taken_ms) = read_portions(directory, names)
            .unwrap_or_else(|error| panic!("cannot rehearse with {}: {error}", directory.display()));
        Self { portions: Arc::new(portions), taken_ms, steps: BTreeMap::new(), effects: |node| node }
    }

    /// Replaces the work of the steps with this name. The stub of `remind` also serves `("remind", 3)`.
    pub fn stub<T: Value>(
        mut self,
        step: &str,
        work: impl Fn(CallId) -> Result<T, String> + Send + Sync + 'static,
    ) -> Self {
        let stub = move |id| Ok(encode(&work(id)?).unwrap_or_else(|error| panic!("{error}")).into());
        self.steps.insert(step.to_owned(), Arc::new(stub));
        self
    }

    /// Registers stand-ins for effects, as in `|node| node.effect(async |_: Mail, _| Ok(()))`. An effect with an answer
    /// needs one, or its key gets no answer.
    pub fn stub_effects(self, register: fn(NodeBuilder) -> NodeBuilder) -> Self {
        Self { effects: register, ..self }
    }

    /// As [`simulate_upgrade`](super::simulate_upgrade), on a cluster that begins with these keys. Any other key that
    /// they call begins with its default.
    pub fn simulate_upgrade<Old: Registered, New: Registered>(
        &self,
        old: fn(NodeBuilder) -> NodeBuilder,
        new: fn(NodeBuilder) -> NodeBuilder,
        seeds: impl IntoIterator<Item = u64>,
        step: impl AsyncFn(Client<Old>) + Copy + Sync + 'static,
        check: impl AsyncFn(Client<New>) + Copy + Sync + 'static,
    ) {
        assert_eq!(Old::NAME, New::NAME, "the new entity needs the name of the old one, or `formerly`");

        ringwork_sim::workload::run_seeds(seeds, &|seed, is_readable| {
            let stubs = self.clone();
            let without_stub = Rc::new(std::cell::OnceCell::new());
            let of_nodes = without_stub.clone();
            STEP_STUBS.set(Some(Rc::new(move |name, id| {
                let first_part = name.split('/').next().unwrap_or(name);
                let advice =
                    || format!("the step {name:?} has no stub: add `.stub({first_part:?}, |id| Ok(…))`");
                let stub = stubs.steps.get(name).or(stubs.steps.get(first_part));
                stub.ok_or_else(|| of_nodes.get_or_init(advice).clone())?(id)
            })));

            let rollout = Rollout::of::<New>(new, Some(self.clone()));
            let mut report = run_with_faults(old, Some(rollout), seed, is_readable, step, check);
            STEP_STUBS.set(None);

            // A workflow may have handled the error, so this is reported by itself.
            report.violations.splice(..0, without_stub.get().cloned());
            report
        });
    }

    /// Restores the keys, before the faults begin.
    pub(super) async fn restore(&self, local: &NodeState) -> Result<(), EntityError> {
        // The groups of a new cluster may not exist yet.
        let mut attempts_left = BEGIN_ATTEMPTS_MAX;
        while let Err(error) = backup::begin(&local.caller, RESTORE_ID).await {
            attempts_left = attempts_left.checked_sub(1).ok_or(error)?;
            tokio::time::sleep(super::POLL).await;
        }

        for items in self.portions.iter() {
            backup::write(local, RESTORE_ID, items.clone()).await?;
        }
        backup::finish(&local.caller, RESTORE_ID).await
    }
}
