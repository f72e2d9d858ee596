//! Checks each key: its state, its elements, its index terms and its runs.

use super::indexes::check_terms;
use super::jobs::guarded;
use super::replay::{Replayer, StoredKey};
use super::report::Report;
use super::{Keys, Kinds, failed};
use crate::call::api::collection::{Handle, Untyped};
use crate::call::api::method::Kind;
use crate::call::api::state::difference::Difference;
use crate::call::api::{inspect, migration, state};
use crate::service::admin::StoredIndexes;
use crate::store::disk::parse;
use crate::store::indexes::{self, Terms};
use crate::store::jobs::StoredJob;
use crate::store::rows::ELEMENT;
use crate::store::runs::{Record, Run, Runs};
use crate::store::view::View;
use bytes::Bytes;
use ringwork_core::internal::value::with_ignored_fields;
use ringwork_server::command::client::CliError;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// So much of one key is in memory, for the conversions, indexes and conditions that read its elements.
const LOADED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The records of a key's runs, by the ids of their collections.
type Records = BTreeMap<u64, Vec<(Rc<str>, Record)>>;

pub(super) struct States<'a> {
    rows: Keys<'a>,
    stored_indexes: &'a StoredIndexes,
    kinds: &'a Kinds,
    replayer: Replayer<'a>,
    elements: Rc<View>,
}

/// The id of the collection in the row of an element, and the key within that.
fn split_element<'a>(row: &'a [u8], prefix: &[u8]) -> (u64, &'a [u8]) {
    row[prefix.len()..].split_first_chunk().map_or((0, &[]), |(id, key)| (u64::from_be_bytes(*id), key))
}

impl<'a> States<'a> {
    pub(super) fn new(
        rows: Keys<'a>,
        stored_indexes: &'a StoredIndexes,
        kinds: &'a Kinds,
        replayer: Replayer<'a>,
    ) -> Result<Self, CliError> {
        Ok(Self {
            rows,
            stored_indexes,
            kinds,
            replayer,
            elements: Rc::new(View::in_memory().map_err(failed)?),
        })
    }

    /// Returns false after the last key.
    pub(super) fn check_next(&mut self, report: &mut Report) -> Result<bool, CliError> {
        let Some((address, state)) = self.rows.next_state()? else { return Ok(false) };
        report.checked.keys += 1;

        let Some(kind) = self.kinds.get(address.entity()) else {
            let why = format!(
                "this program lacks the entity; after a rename, add `formerly = {:?}`",
                address.entity()
            );
            report.error(&address, "state", why);
            return Ok(true);
        };
        let (version, _) = state::split(&state);
        if version > kind.version {
            let advice = "to go back, give the old code a higher version, and a conversion";
            report.error(
                &address,
                "state",
                format!("it has version {version}, and this program {}; {advice}", kind.version),
            );
            return Ok(true);
        }
        if kind.version > 1 && migration::is_outdated(&state, kind.version) {
            report.count_outdated(&address);
        }

        let key = StoredKey { address, state, elements: self.elements.clone() };
        let runs = self.rows.take(&key.address.runs(), true)?.map(|(_, value)| parse::<Runs>(&value));
        let runs = runs.transpose().map_err(failed)?.unwrap_or_default().0;
        let (records, unloaded) = self.load(&key, &runs)?;

        let computed = self.check_state(kind, &key, unloaded, report)?;
        if let Some(computed) =
            computed.filter(|_| !kind.indexes.is_empty() && !self.stored_indexes.indexes.is_empty())
        {
            let stored = self.rows.take(&indexes::terms(key.address.parts()), true)?;
            let stored =
                stored.map(|(_, value)| parse(&value)).transpose().map_err(failed)?.unwrap_or_default();
            check_terms(self.stored_indexes, kind, &key.address, [&stored, &computed], report);
        }
        self.check_runs(&key, runs, records, report)?;
        Ok(true)
    }

    /// Loads the elements of a key, and returns the records of its runs, and the first row that did not fit.
    fn load(&mut self, key: &StoredKey, runs: &[Run]) -> Result<(Records, Option<Bytes>), CliError> {
        let mut loaded = self.elements.waiting.borrow_mut();
        loaded.clear();

        let mut records = Records::from_iter(runs.iter().map(|run| (run.collection(), Vec::new())));
        if runs.is_empty() && Handle::find_in(&key.state).next().is_none() {
            return Ok((records, None));
        }

        let collections = self.rows.collections(&key.address)?;
        let prefix = key.address.rows_of(ELEMENT);
        let mut unloaded = None;
        let mut bytes = 0;
        while let Some((row, value)) = self.rows.take(&prefix, false)? {
            let (id, name) = split_element(&row, &prefix);
            if let Some(of_run) = records.get_mut(&id) {
                of_run.push((String::from_utf8_lossy(name).into(), parse(&value).map_err(failed)?));
            } else if bytes > LOADED_BYTES_MAX {
                unloaded.get_or_insert(row);
            } else if collections.binary_search(&id).is_ok() {
                bytes += row.len() + value.len();
                loaded.insert(row, Some(value));
            }
        }
        Ok((records, unloaded))
    }

    /// Returns the index terms of the key, if they could be computed from all its elements.
    fn check_state(
        &self,
        kind: &Kind,
        key: &StoredKey,
        unloaded: Option<Bytes>,
        report: &mut Report,
    ) -> Result<Option<Terms>, CliError> {
        let address = &key.address;
        let access = key.access();
        let mut read_elements = Ok(None);
        let mut show = |collections: &[Untyped]| {
            read_elements = self.check_elements(key, collections, unloaded.as_ref(), report)
        };
        let examine = || (kind.examine)(&key.state, &access, &mut show).map_err(|error| error.to_string());

        let (examined, mut ignored) = with_ignored_fields(|| guarded(examine));
        let of_elements = read_elements?;
        let mut computed = None;
        match access.take_failure().map_or(examined, |failure| Err(failure.to_string())) {
            Ok((of_state, terms)) => {
                computed = Some(terms);
                let place = "state or element";
                for difference in of_state.into_iter().chain(of_elements) {
                    match difference {
                        Difference::Dropped(field) if ignored.contains(&field) => {}
                        Difference::Dropped(field) => ignored.push(field),
                        // With a higher version, no old node leads a key that a new one has written.
                        Difference::Renamed(_) if migration::is_outdated(&key.state, kind.version) => {}
                        Difference::Renamed(field) => report.warn(
                            address,
                            place,
                            format!(
                                "the field {field:?} is stored under an alias, so old nodes will take it for missing \
                                 after the next write; raise the entity's version"
                            ),
                        ),
                        Difference::Changed(field) => report.warn(
                            address,
                            place,
                            format!("the field {field:?} would be written back with another value"),
                        ),
                    }
                }
                report.warn_of_ignored(address, place, ignored);
            }
            Err(why) => report.error(address, "state", why),
        }

        if let Some(near) = access.near_limit.get() {
            report.warn(address, "state", format!("it is near a limit: {near}"));
        }
        if unloaded.is_some() {
            let why = "its index terms, conversion and runs were checked with only the first 256 MiB of its elements";
            report.warn(address, "state", why.to_owned());
        }
        Ok(computed.filter(|_| unloaded.is_none()))
    }

    /// Returns the first thing that a readable element would lose.
    fn check_elements(
        &self,
        key: &StoredKey,
        collections: &[Untyped],
        unloaded: Option<&Bytes>,
        report: &mut Report,
    ) -> Result<Option<Difference>, CliError> {
        let mut first_lost = None;
        let fields = OnceCell::new();
        let place = |collection: &Untyped| {
            let fields = fields.get_or_init(|| inspect::collections(&state::shown(&key.state), ""));
            let field = fields.iter().find(|(_, handle)| handle.id == collection.handle().id);
            format!("collection {}", field.map_or("", |(field, _)| field))
        };

        let mut found = BTreeMap::new();
        let mut check = |collection: &Untyped, name: &[u8], stored: &[u8]| {
            report.checked.elements += 1;
            *found.entry(collection.handle().id).or_default() += 1;
            let checked = collection.check(name, stored);
            if let Ok(Some(lost)) = checked {
                // A rename can be harmless, and must not hide a loss.
                if matches!(first_lost, None | Some(Difference::Renamed(_))) {
                    first_lost = Some(lost);
                }
            } else if let Err(why) = checked {
                report.error(&key.address, &place(collection), why);
            }
        };
        for collection in collections {
            collection.scan(None, |name, stored| {
                check(collection, name, stored);
                true
            });
        }

        // The rest is read once more, and not kept.
        if let Some(first) = unloaded {
            let prefix = key.address.rows_of(ELEMENT);
            let mut rest = Keys::of(self.rows.extract);
            while let Some((row, stored)) = rest.take(&prefix, false)? {
                let (id, name) = split_element(&row, &prefix);
                if let Some(collection) = collections.iter().find(|it| row >= *first && it.handle().id == id)
                {
                    check(collection, name, &stored);
                }
            }
        }

        // Each element is a row of its own, so a recovery from damaged files can keep a state and lose some of them.
        for collection in collections {
            let Handle { id, count, .. } = collection.handle();
            let found: u64 = found.get(&id).copied().unwrap_or_default();
            if found < count {
                let why = format!("it counts {count} elements, but only {found} are stored; restore the key");
                report.warn(&key.address, &place(collection), why);
            }
        }
        Ok(first_lost)
    }

    fn check_runs(
        &mut self,
        key: &StoredKey,
        mut runs: Vec<Run>,
        mut records: Records,
        report: &mut Report,
    ) -> Result<(), CliError> {
        // Rows can only be taken in their order.
        runs.sort_by_cached_key(|run| key.address.message(run.id));

        for run in runs {
            report.checked.runs += 1;
            let Some((_, job)) = self.rows.take(&key.address.message(run.id), true)? else {
                report.warn(
                    &key.address,
                    &format!("run {:?}", run.name),
                    "its job is lost, so it cannot go on".to_owned(),
                );
                continue;
            };

            let job = StoredJob::parse(&job).map_err(failed)?.job;
            let records = records.remove(&run.collection()).unwrap_or_default();
            self.replayer.check(key, run, &job, records, report);
        }
        Ok(())
    }
}
