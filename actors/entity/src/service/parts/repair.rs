//! Compares the keys of a backup with those of the cluster, and puts those back that differ.
//!
//! Collections are sent first, under new ids. One call then replaces the state, so each key changes at once.

use super::{Keys, failed, kind_named};
use crate::call::api::collection::Handle;
use crate::call::wire::protocol::{Replacement, Staged};
use crate::service::archive::{REPAIR, RepairOrder};
use crate::store::rows::Address;
use actix_rt::task::JoinHandle;
use bytes::Bytes;
use ringwork_backup::extract::{Repair, count};
use ringwork_backup::{post, warn};
use ringwork_core::module::recovery::{Finding, Found};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::codec;
use ringwork_platform::time::Clock;
use ringwork_server::command::client::{CliError, NodeClient, printable};
use ringwork_server::operate::backup::routes::BINARY;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

const REQUEST_BYTES: usize = 512 * 1024;
const REQUEST_COLLECTIONS_MAX: usize = 64;
const KEYS_AT_A_TIME: usize = 32;
const STAGED_FOR_MS: u64 = 24 * 3_600_000;

fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// It has as many digits, so the encoded state keeps its length.
fn other_id(id: u64) -> u64 {
    let least = 10u64.pow(id.max(1).ilog10());
    least + random() % (least.saturating_mul(10) - least)
}

async fn send(client: NodeClient, order: RepairOrder) -> Result<bool, CliError> {
    Ok(post(&client, REPAIR, BINARY, codec::encode(&order).map_err(failed)?.into()).await? == "true")
}

/// Sends all requests for a key but the last one, and returns that.
async fn prepare(
    repair: &Repair<'_>,
    saved: &mut Keys<'_>,
    address: Address,
    state: Option<Bytes>,
) -> Result<RepairOrder, CliError> {
    let deadline_ms = Clock::system().wall_ms() + STAGED_FOR_MS;
    let ids = Vec::from_iter(saved.collections(&address)?.into_iter().map(|id| (id, other_id(id))));
    let (mut order, mut bytes) = (RepairOrder::default(), 0);

    for &(old, collection) in &ids {
        let (prefix, mut has_more, mut is_first) = (address.element(old, &[]), true, true);
        while has_more {
            let mut elements = Vec::new();
            while bytes < REQUEST_BYTES
                && let Some((row, value)) = saved.take(&prefix, false)?
            {
                bytes += row.len() + value.len();
                elements.push((Blob(row.slice(prefix.len()..)), Blob(value)));
            }
            order.staged.push(Staged {
                address: address.clone(),
                collection,
                deadline_ms,
                is_first,
                elements,
            });

            (has_more, is_first) = (bytes >= REQUEST_BYTES, false);
            if has_more || order.staged.len() >= REQUEST_COLLECTIONS_MAX {
                send(repair.client.clone(), std::mem::take(&mut order)).await?;
                bytes = 0;
            }
        }
    }

    let state = state.map(|state| {
        let mut renamed = state.to_vec();
        for (place, handle) in Handle::find_in(&state) {
            let id = ids.binary_search_by_key(&handle.id, |(old, _)| *old).map(|at| ids[at].1);
            if let Some(text) =
                id.ok().map(|id| Handle { id, ..handle }.to_string()).filter(|it| it.len() == place.len())
            {
                renamed[place].copy_from_slice(text.as_bytes());
            }
        }
        renamed.into()
    });
    let collections = ids.into_iter().map(|(_, new)| new).collect();
    let replacement = Replacement { state, collections, deadline_ms, only_if_absent: !repair.is_rollback };
    Ok(RepairOrder { replacement: Some((address, random(), replacement)), ..order })
}

/// A state only counts the changes of its collections. After a restore, the same number can stand for other changes.
fn have_equal_elements(
    saved: &mut Keys<'_>,
    present: &mut Keys<'_>,
    address: &Address,
) -> Result<bool, CliError> {
    for prefix in saved.collections(address)?.into_iter().map(|id| address.element(id, &[])) {
        loop {
            match (saved.take(&prefix, false)?, present.take(&prefix, false)?) {
                (None, None) => break,
                (was, is) if was != is => return Ok(false),
                _ => {}
            }
        }
    }
    Ok(true)
}

type Sent = (Finding, String, JoinHandle<Result<bool, CliError>>);

/// Returns 1 if the program refuses this key. The others are repaired all the same.
async fn note((finding, name, task): Sent, found: &mut Found) -> Result<u64, CliError> {
    match task.await.map_err(failed)? {
        Err(error @ CliError::Refused { status: 400 | 500, .. }) => {
            warn(&format!("{} is left as it is: {error}", printable(&name)));
            return Ok(1);
        }
        Err(error) => return Err(failed(format!("{}: {error}", printable(&name)))),
        Ok(is_replaced) => count(found, if is_replaced { finding } else { Finding::Kept }, name),
    }
    Ok(0)
}

pub(super) async fn repair(repair: Repair<'_>, found: &mut Found) -> Result<(), CliError> {
    let (mut saved, mut present) = (Keys::of(repair.saved), Keys::of(repair.present));
    let (mut old, mut new, mut sent) = (saved.next_state()?, present.next_state()?, VecDeque::new());
    // A reader only goes forward, and `saved` still needs the elements that are found to differ.
    let mut compared = Keys::of(repair.saved);
    let mut refused = 0;

    while let Some(address) = [&old, &new].into_iter().flatten().map(|(address, _)| address).min().cloned() {
        let [was, is] =
            [&mut old, &mut new].map(|side| side.take_if(|(it, _)| *it == address).map(|(_, state)| state));
        old = if was.is_some() { saved.next_state()? } else { old };
        new = if is.is_some() { present.next_state()? } else { new };

        let is_equal =
            was == is && (!repair.is_rollback || have_equal_elements(&mut compared, &mut present, &address)?);
        let (finding, writes) = match (&was, &is, repair.is_rollback) {
            _ if is_equal => (Finding::Untouched, false),
            (_, None, _) => (Finding::Added, true),
            (None, _, true) => (Finding::Removed, true),
            (Some(_), _, true) => (Finding::Changed, true),
            (Some(_), _, false) => (Finding::Kept, false),
            (None, _, false) => continue,
        };
        let name =
            format!("{}/{}", kind_named(address.entity()).map_err(failed)?.present_name, address.key());
        if repair.is_dry || !writes {
            count(found, finding, name);
            continue;
        }

        let order = prepare(&repair, &mut saved, address, was).await?;
        sent.push_back((finding, name, actix_rt::spawn(send(repair.client.clone(), order))));
        if sent.len() >= KEYS_AT_A_TIME
            && let Some(oldest) = sent.pop_front()
        {
            refused += note(oldest, found).await?;
        }
    }

    for rest in sent {
        refused += note(rest, found).await?;
    }
    if refused == 0 { Ok(()) } else { Err(failed(format!("all keys are repaired but {refused}"))) }
}
