//! Reads the items of marked keys, until an answer is full.

use super::protocol::Request;
use ringwork_cluster::backup::rows;
use ringwork_cluster::partition::linked::LinkedService;
use ringwork_cluster::partition::vnode::link_feed::LinkChanges;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::replication::comparison::is_job;
use ringwork_platform::time::{Clock, Moment};
use std::time::Duration;

/// A slow disk gives smaller answers, and so does not hold up the other members.
const READ_WITHIN: Duration = Duration::from_secs(1);
const ROW_HEADER_BYTES: usize = 2 * size_of::<u32>();
const KEYS_BETWEEN_LOOKS_AT_THE_CLOCK: usize = 64;

pub(super) type Marks = Vec<(Vec<u8>, Change)>;

/// What was read of one feed.
#[derive(Default)]
pub(super) struct Page {
    pub(super) rows: Vec<u8>,
    /// The marks that the rows stand for. A key has no row if its item has expired, or another one hides it.
    pub(super) marks: Marks,
    pub(super) is_whole: bool,
}

/// The encoded item of a key, or no bytes if it has none.
fn look_up<'a>(
    service: &dyn LinkedService,
    changes: &LinkChanges,
    key: &[u8],
    buffer: &'a mut Vec<u8>,
) -> Result<&'a [u8], String> {
    buffer.clear();
    service.fold(&changes.items, &KeyRange::only(key), &mut |item| {
        item.encode(buffer).map(|()| Flow::Break(()))
    })?;
    Ok(buffer)
}

pub(super) struct Reading {
    clock: Clock,
    ends_at: Moment,
    bytes_max: usize,
    may_exceed: bool,
    bytes: usize,
    keys: usize,
    pub(super) is_full: bool,
    pub(super) has_large_item: bool,
    pub(super) obstacle: Option<String>,
}

impl Reading {
    pub(super) fn new(clock: Clock, request: &Request) -> Self {
        Self {
            ends_at: clock.moment() + READ_WITHIN,
            clock,
            bytes_max: request.bytes_max,
            may_exceed: request.may_exceed,
            bytes: 0,
            keys: 0,
            is_full: false,
            has_large_item: false,
            obstacle: None,
        }
    }

    pub(super) fn page(&mut self, service: &dyn LinkedService, mut changes: LinkChanges) -> Page {
        let mut marks = std::mem::take(&mut changes.keys);

        // A job must not get into the archive before the data of its call.
        let has_jobs = service.facts().has_jobs;
        let jobs = Vec::from_iter(marks.extract_if(.., |(key, _)| has_jobs && is_job(key)));

        let rows = Vec::with_capacity(changes.new_items.bytes() + marks.len() * ROW_HEADER_BYTES);
        let mut page = Page { rows, marks: Vec::with_capacity(marks.len()), is_whole: true };
        self.add(&mut page, service, &changes, marks);
        if page.is_whole {
            self.add(&mut page, service, &changes, jobs);
        }
        page
    }

    fn add(&mut self, page: &mut Page, service: &dyn LinkedService, changes: &LinkChanges, marks: Marks) {
        let mut buffer = Vec::new();
        for (key, change) in marks {
            self.keys += 1;
            self.is_full |= self.keys.is_multiple_of(KEYS_BETWEEN_LOOKS_AT_THE_CLOCK)
                && self.clock.moment() > self.ends_at;
            if self.is_full {
                page.is_whole = false;
                return;
            }

            let read =
                changes.new_items.of(change).map_or_else(|| look_up(service, changes, &key, &mut buffer), Ok);
            if let Err(why) = &read {
                self.obstacle = Some(format!("an item of {} cannot be read: {why}", service.facts().name));
            }
            let Some(encoded) = read.ok().filter(|encoded| self.takes(key.len() + encoded.len())) else {
                page.is_whole = false;
                continue;
            };

            if !encoded.is_empty() {
                rows::put(&mut page.rows, &key, encoded);
            }
            page.marks.push((key, change));
        }
    }

    /// Counts an item, if there is room for it.
    fn takes(&mut self, bytes: usize) -> bool {
        let is_large = bytes > self.bytes_max;
        if is_large && !self.may_exceed {
            self.has_large_item = true;
            return false;
        }

        let fits = is_large || self.bytes + bytes <= self.bytes_max;
        self.is_full = is_large || !fits;
        self.has_large_item |= is_large;
        self.bytes += if fits { bytes } else { 0 };
        fits
    }
}
