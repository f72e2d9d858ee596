//! The keys of entities as JSON Lines.

use super::{Keys, failed, kind_named};
use crate::call::api::collection::scope::Access;
use crate::call::api::context::Context;
use crate::call::api::method::Input;
use crate::error::EntityError;
use crate::service::admin::{SET_KEY, STATE_JSON_BYTES_MAX};
use crate::store::disk::{Table, logs_id};
use crate::store::jobs::StoredJob;
use crate::store::rows::{Address, JOB, QUEUED, join};
use crate::store::runs::workflow_of;
use crate::store::view::View;
use actix_web::http::Method;
use bytes::Bytes;
use futures_util::FutureExt;
use ringwork_backup::extract::Extract;
use ringwork_backup::warn;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_server::command::client::{CliError, printable, query_string};
use ringwork_server::operate::backup::{ImportRequest, Portable};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::rc::Rc;

pub(super) const MODULE: &str = "entities";
/// One key is in memory at a time.
const EXPORTED_BYTES_MAX: usize = 256 * 1024 * 1024;

// Only for imports: an export needs several rows for a line.
inventory::submit!(Portable::new(
    MODULE,
    |_| Box::new(|_| Err("its name is that of the entities".to_owned())),
    request
));

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    entity: String,
    key: String,
    version: Option<u32>,
    state: Value,
}

fn request(line: Value) -> Result<ImportRequest, String> {
    let Line { entity, key, version, state } =
        serde_json::from_value(line).map_err(|error| error.to_string())?;
    let own = kind_named(&entity)?.version;
    if let Some(version) = version.filter(|version| *version != own) {
        return Err(format!(
            "its state has version {version}, and this program {own}; export it again with this program"
        ));
    }

    let body = json!({ "state": state }).to_string();
    EntityError::limit("bytes of state", body.len(), STATE_JSON_BYTES_MAX)
        .map_err(|error| error.to_string())?;
    let path = SET_KEY.to_owned() + &query_string(&[("entity", entity), ("key", key)]);
    Ok(ImportRequest::new((Method::POST, path), String::new(), "application/json", body.into()))
}

/// Collects the rows of one key, and turns them into JSON with the author's types.
pub(super) struct KeyLine {
    view: Rc<View>,
    bytes: usize,
}

/// The fields that name a key in a line.
pub(super) fn names_of(address: &Address) -> String {
    let entity = kind_named(address.entity()).map_or(address.entity(), |kind| kind.present_name);
    format!(r#""entity":{},"key":{}"#, json!(entity), json!(address.key()))
}

fn warn_of(address: &Address, what: &str) {
    let entity = kind_named(address.entity()).map_or(address.entity(), |kind| kind.present_name);
    warn(&printable(&format!("the key {} of {} {what}", json!(address.key()), json!(entity))));
}

pub(super) fn empty_table() -> Result<Table, CliError> {
    Table::open(&MemoryStore::without_crashes(), &logs_id()).map_err(failed)
}

impl KeyLine {
    pub(super) fn new(empty: &Table) -> Self {
        Self { view: Rc::new(View::new(empty.clone())), bytes: 0 }
    }

    pub(super) fn add_elements(
        &mut self,
        mut next: impl FnMut() -> Result<Option<(Bytes, Bytes)>, CliError>,
    ) -> Result<(), CliError> {
        while self.bytes <= EXPORTED_BYTES_MAX
            && let Some((row, value)) = next()?
        {
            self.bytes += row.len() + value.len();
            self.view.waiting.borrow_mut().insert(row, Some(value));
        }
        Ok(())
    }

    /// Returns the line, and the size of the state in it.
    pub(super) fn render(self, address: &Address, state: Bytes) -> Result<(String, usize), EntityError> {
        EntityError::limit("or more bytes of collections", self.bytes, EXPORTED_BYTES_MAX)?;
        let kind = kind_named(address.entity()).map_err(EntityError::Wrong)?;

        let context = Context::without_node(address.key(), Default::default(), 0, Default::default());
        let access = Access::new(self.view, address.clone(), Default::default());
        let running =
            kind.export.run(Input { stored: Some(state), arguments: Default::default(), context, access });
        let outcome = running.now_or_never().ok_or(EntityError::Unknown)??;

        let state = String::from_utf8_lossy(&outcome.reply);
        let names = names_of(address);
        Ok((
            format!(r#"{{"module":"{MODULE}",{names},"version":{},"state":{state}}}"#, kind.version),
            state.len(),
        ))
    }
}

/// A key that is imported without its run or timer would wait for ever.
fn warn_of_waiting_work(extract: &Extract) -> Result<(), CliError> {
    const MESSAGES: &str = "messages and effects under way";

    let mut keys = Keys::of(extract);
    let mut counts = BTreeMap::<_, u64>::new();
    while let Some((_, value)) = keys.take(&join(&[&[JOB]]), false)? {
        let kind = match StoredJob::parse(&value).map(|stored| stored.job) {
            Ok(job) if workflow_of(&job).is_some() => "runs of workflows",
            Ok(job) if job.is_timer() => "timers",
            _ => MESSAGES,
        };
        *counts.entry(kind).or_default() += 1;
    }

    while keys.take(&join(&[&[QUEUED]]), false)?.is_some() {
        *counts.entry(MESSAGES).or_default() += 1;
    }

    if !counts.is_empty() {
        let counts =
            Vec::from_iter(counts.iter().map(|(kind, count)| format!("{kind} ({count})"))).join(", ");
        warn(&format!(
            "the export leaves out {counts}. An import does not continue them, but a restore does"
        ));
    }
    Ok(())
}

/// Returns the number of lines. A key that has none is named, and fails the command in the end.
pub(super) fn export(extract: &Extract, output: &mut dyn Write) -> Result<u64, CliError> {
    warn_of_waiting_work(extract)?;

    let empty = empty_table()?;
    let mut keys = Keys::of(extract);
    let mut written = 0;
    let mut left_out = 0;
    while let Some((address, state)) = keys.next_state()? {
        let mut line = KeyLine::new(&empty);
        for prefix in keys.collections(&address)?.into_iter().map(|id| address.element(id, &[])) {
            line.add_elements(|| keys.take(&prefix, false))?;
        }

        match line.render(&address, state) {
            Ok((line, state_bytes)) => {
                if state_bytes > STATE_JSON_BYTES_MAX {
                    warn_of(&address, "is too large for an import");
                }
                writeln!(output, "{line}").map_err(CliError::writing)?;
                written += 1;
            }
            Err(error) => {
                warn_of(&address, &format!("is left out: {error}"));
                left_out += 1;
            }
        }
    }

    if left_out == 0 {
        Ok(written)
    } else {
        Err(failed(format!("the export lacks {left_out} of the keys; a backup has them")))
    }
}
