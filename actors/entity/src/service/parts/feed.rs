//! The lines of `export --follow`: the keys that have changed, and the messages that are under way between keys.
//!
//! A message stays in its sender's outbox for a moment after it has run. So it is under way only while the receiver has
//! no receipt for it.

use super::lines::{KeyLine, MODULE, empty_table, names_of};
use super::{failed, kind_named, warn_if_unknown};
use crate::call::api::state::shown;
use crate::store::disk::{Table, parse};
use crate::store::item::Item;
use crate::store::jobs::{Queued, StoredJob};
use crate::store::rows::{
    Address, COLLECTIONS, Collections, ELEMENT, JOB, MESSAGE_RECEIPT, QUEUED, STATE, join,
};
use crate::store::runs::workflow_of;
use bytes::Bytes;
use ringwork_backup::extract::Selection;
use ringwork_backup::mirror::{Feed, Mirror};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::outbox::Action;
use ringwork_server::command::client::{CliError, printable};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

/// A kind of row that only the mirror has: the id of a message, and its row in the outbox. The value is that row, too.
const BY_ID: u8 = 0;

struct Message {
    id: CallId,
    from: Address,
    to: Address,
    action: Action,
}

/// What has been written since the last cut.
#[derive(Default)]
struct Touched {
    keys: BTreeSet<Address>,
    /// Whether each was under way at the last cut.
    messages: BTreeMap<CallId, bool>,
}

pub(super) struct ChangedKeys {
    selection: Selection,
    /// `None` while the first state is loaded.
    touched: Option<Touched>,
}

fn by_id(id: CallId, row: &[u8]) -> Bytes {
    join(&[&[BY_ID], &id.ordered(), row])
}

impl Message {
    /// `None` for timers, effects, runs, and messages to other kinds of modules.
    fn in_row(row: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, CliError> {
        let job = match (row, value) {
            (_, None) => return Ok(None),
            ([JOB, ..], Some(value)) => StoredJob::parse(value).map_err(failed)?.job,
            (_, Some(value)) => parse::<Queued>(value).map_err(failed)?.job,
        };

        let action = job.action().filter(|_| !job.is_timer() && workflow_of(&job).is_none());
        Ok(action.and_then(|action| {
            let to = Address::new(kind_named(&action.service).ok()?.name, &action.key).ok()?;
            Some(Self { id: job.id(), from: Address::of_row(row)?, to, action: action.clone() })
        }))
    }

    /// The messages under way whose rows of the kind [`BY_ID`] begin so.
    fn under_way<'a>(
        mirror: &'a Mirror,
        prefix: &[u8],
    ) -> impl Iterator<Item = Result<Self, CliError>> + use<'a> {
        let read = |row: Bytes| {
            let Some(message) = Self::in_row(&row, mirror.get(&row)?.as_deref())? else { return Ok(None) };
            Ok(mirror.get(&message.to.message_receipt(message.id))?.is_none().then_some(message))
        };
        mirror.scan(prefix).filter_map(move |entry| entry.and_then(|(_, row)| read(row)).transpose())
    }

    fn under_way_with(mirror: &Mirror, id: CallId) -> Result<Option<Self>, CliError> {
        Self::under_way(mirror, &by_id(id, &[])).next().transpose()
    }

    fn print(&self, output: &mut dyn Write) -> Result<(), CliError> {
        let ends = format!(r#""from":{{{}}},"to":{{{}}}"#, names_of(&self.from), names_of(&self.to));
        let call =
            format!(r#""method":{},"arguments":{}"#, json!(self.action.name), shown(&self.action.body));
        print(output, format_args!(r#""message":"{}",{ends},{call}"#, self.id))
    }
}

fn print(output: &mut dyn Write, fields: std::fmt::Arguments<'_>) -> Result<(), CliError> {
    writeln!(output, r#"{{"module":"{MODULE}",{fields}}}"#).map_err(CliError::writing)
}

/// A key that cannot be read ends the command, because a cut without it would not be consistent.
fn print_key(
    mirror: &Mirror,
    empty: &Table,
    address: &Address,
    state: Bytes,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let listed = mirror.get(&address.collections())?.map(|value| parse::<Collections>(&value));
    let mut line = KeyLine::new(empty);
    for id in listed.transpose().map_err(failed)?.unwrap_or_default().ids {
        let mut elements = mirror.scan(&address.element(id, &[]));
        line.add_elements(|| elements.next().transpose())?;
    }

    let (line, _) = line.render(address, state).map_err(|error| {
        let advice = "Use the cluster's newest program, or repair the key and begin again without --after";
        failed(printable(&format!("{{{}}} cannot be exported: {error}. {advice}", names_of(address))))
    })?;
    writeln!(output, "{line}").map_err(CliError::writing)
}

impl ChangedKeys {
    pub(super) fn new(selection: Selection) -> Self {
        Self { selection, touched: None }
    }

    /// To be called before a row of the message changes.
    fn touch(&mut self, mirror: &Mirror, id: CallId) -> Result<(), CliError> {
        if let Some(touched) = self.touched.as_mut().filter(|touched| !touched.messages.contains_key(&id)) {
            touched.messages.insert(id, Message::under_way_with(mirror, id)?.is_some());
        }
        Ok(())
    }

    fn apply_to_outbox(&mut self, mirror: &Mirror, row: &[u8], value: Option<&[u8]>) -> Result<(), CliError> {
        let is_chosen = |message: &Message| {
            [&message.from, &message.to].iter().any(|end| (self.selection.has)(&end.state()))
        };
        let old = Message::in_row(row, mirror.get(row)?.as_deref())?;
        let new = Message::in_row(row, value)?.filter(is_chosen);

        if let Some(Message { id, .. }) = old {
            self.touch(mirror, id)?;
            mirror.set(&by_id(id, row), None)?;
            mirror.set(row, None)?;
        }
        if let Some(Message { id, .. }) = new {
            self.touch(mirror, id)?;
            mirror.set(&by_id(id, row), Some(row))?;
            mirror.set(row, value)?;
        }
        Ok(())
    }
}

impl Feed for ChangedKeys {
    fn apply(&mut self, mirror: &Mirror, row: &[u8], item: &[u8]) -> Result<(), CliError> {
        let item = (!item.is_empty()).then(|| Item::decode(item)).transpose().map_err(failed)?;
        let value = item.as_ref().map(|Item(_, value)| &value[..]);

        match row {
            [JOB | QUEUED, ..] => self.apply_to_outbox(mirror, row, value),
            [MESSAGE_RECEIPT, ..] => {
                crate::store::rows::id_of(row).map_or(Ok(()), |id| self.touch(mirror, id))?;
                mirror.set(row, value.map(|_| &[][..]))
            }
            // A change of an element also changes the state.
            [kind @ (STATE | COLLECTIONS | ELEMENT), ..] if (self.selection.has)(row) => {
                if let Some(touched) = self.touched.as_mut().filter(|_| *kind == STATE) {
                    touched.keys.extend(Address::of_row(row));
                }
                mirror.set(row, value)
            }
            // The cluster may have got a newer program since this command began.
            [STATE, ..] => {
                if let Some(address) = Address::of_row(row) {
                    warn_if_unknown(address.entity());
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn print_all(&self, mirror: &Mirror, output: &mut dyn Write) -> Result<(), CliError> {
        let empty = empty_table()?;
        for entry in mirror.scan(&[STATE]) {
            let (row, state) = entry?;
            Address::of_row(&row)
                .map_or(Ok(()), |address| print_key(mirror, &empty, &address, state, output))?;
        }
        Message::under_way(mirror, &[BY_ID]).try_for_each(|message| message?.print(output))
    }

    fn print_changes(&mut self, mirror: &Mirror, output: &mut dyn Write) -> Result<(), CliError> {
        let Touched { keys, messages } = self.touched.replace(Touched::default()).unwrap_or_default();

        let empty = empty_table()?;
        for address in keys {
            match mirror.get(&address.state())? {
                Some(state) => print_key(mirror, &empty, &address, state, output)?,
                None => print(output, format_args!(r#"{},"deleted":true"#, names_of(&address)))?,
            }
        }

        for (id, was_under_way) in messages {
            match (was_under_way, Message::under_way_with(mirror, id)?) {
                (false, Some(message)) => message.print(output)?,
                (true, None) => print(output, format_args!(r#""message":"{id}","deleted":true"#))?,
                _ => {}
            }
        }
        Ok(())
    }
}
