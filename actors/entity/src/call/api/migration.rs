//! One step of the conversion of a key's elements in the background. A step is a short call of the key, so the key
//! serves other calls between two of them, and the next leader goes on after the last one that was committed.

use crate::call::api::collection::{Handle, Untyped};
use crate::call::api::state;
use crate::store::migrations::KeyProgress;
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Serialize};

/// A step ends at either of these.
const STEP_ELEMENTS: usize = 64;
const STEP_BYTES: usize = 32 * 1024;

/// The result of a step.
#[derive(Serialize, Deserialize)]
pub(crate) enum Stepped {
    Unfinished(KeyProgress),
    Finished,
    /// All was converted that can be. This is the first error.
    Failed(String),
}

/// Whether a stored state, or an element of it, may have a lower version than this one.
pub(crate) fn is_outdated(stored: &[u8], version: u32) -> bool {
    state::split(stored).0 < version
        || Handle::find_in(stored).any(|(_, it)| it.count > 0 && it.version < version)
}

/// Converts the next elements to `version`. The collections are in the order of their ids.
pub(crate) fn step(collections: &mut [Untyped], mut progress: KeyProgress, version: u32) -> Stepped {
    if progress.version != version || progress.failed_in_term.is_some() {
        progress = KeyProgress { version, ..KeyProgress::default() };
    }

    let is_left = |it: &Untyped, first_id| it.is_outdated() && it.handle().id >= first_id;
    if let Some(collection) = collections.iter_mut().find(|it| is_left(it, progress.collection)) {
        convert_page(collection, &mut progress);
    }

    let counts = collections.iter().filter(|it| is_left(it, progress.collection)).map(|it| it.handle().count);
    if let Some(count) = counts.reduce(u64::saturating_add) {
        return Stepped::Unfinished(KeyProgress {
            elements_left: count.saturating_sub(progress.passed),
            ..progress
        });
    }

    match progress.failure {
        _ if !collections.iter().any(Untyped::is_outdated) => Stepped::Finished,
        Some(why) => Stepped::Failed(why),
        // A restore has brought the key other collections meanwhile.
        None => Stepped::Unfinished(KeyProgress::default()),
    }
}

fn move_to(collection: u64, progress: &mut KeyProgress) {
    let failure = progress.failure.take();
    *progress = KeyProgress { version: progress.version, collection, failure, ..KeyProgress::default() };
}

fn convert_page(collection: &mut Untyped, progress: &mut KeyProgress) {
    let id = collection.handle().id;
    let has_conversion = collection.handle().conversion.is_some();
    if (id, has_conversion) != (progress.collection, progress.has_conversion) {
        move_to(id, progress);
        progress.has_conversion = has_conversion;
    }

    let most = knobs::bound("elements of a step of a migration", STEP_ELEMENTS);
    let mut page = Vec::new();
    let mut read_bytes = 0;
    let mut is_last_page = true;
    collection.scan(progress.after.clone().map(|after| after.0), |key, stored| {
        page.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(stored)));
        read_bytes += stored.len();
        is_last_page = page.len() < most && read_bytes < STEP_BYTES;
        is_last_page
    });

    let mut written_bytes = 0;
    for (key, stored) in page {
        // A conversion can make elements much larger.
        if written_bytes >= STEP_BYTES {
            return;
        }

        match collection.migrate(key.clone(), &stored) {
            Ok(bytes) => written_bytes += bytes,
            Err(why) => {
                progress.has_skipped = true;
                progress.failure.get_or_insert(why);
            }
        }
        progress.after = Some(Blob(key));
        progress.passed += 1;
    }

    if is_last_page {
        if !progress.has_skipped {
            collection.finish_migration();
        }
        move_to(id.saturating_add(1), progress);
    }
}
