//! The keys of entities as JSON Lines.

use super::{Keys, failed, kind_named};
use crate::call::collection::scope::Access;
use crate::call::context::Context;
use crate::call::method::Input;
use crate::error::EntityError;
use crate::service::admin::{SET_KEY, STATE_JSON_BYTES_MAX};
use crate::store::disk::{Table, logs_id};
use crate::store::view::View;
use actix_web::http::Method;
use futures_util::FutureExt;
use ringwork_cli::operate::backup::extract::Extract;
use ringwork_cli::operate::backup::warn;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_server::command::client::{CliError, printable, query_string};
use ringwork_server::operate::backup::{ImportRequest, Portable};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::Write;
use std::rc::Rc;

const MODULE: &str = "entities";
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

/// Returns the number of lines. A key that has none is named, and fails the command in the end.
pub(super) fn export(extract: &Extract, output: &mut dyn Write) -> Result<u64, CliError> {
    let empty = Table::open(&MemoryStore::without_crashes(), &logs_id()).map_err(failed)?;
    let (mut keys, mut written, mut left_out) = (Keys::of(extract), 0, 0);

    while let Some((address, state)) = keys.next_state()? {
        let (view, mut bytes) = (Rc::new(View::new(empty.clone())), 0);
        for prefix in keys.collections(&address)?.into_iter().map(|id| address.element(id, &[])) {
            while bytes <= EXPORTED_BYTES_MAX
                && let Some((row, value)) = keys.take(&prefix, false)?
            {
                bytes += row.len() + value.len();
                view.waiting.borrow_mut().insert(row, Some(value));
            }
        }

        let kind = kind_named(address.entity()).map_err(failed)?;
        let context = Context::without_node(address.key(), Default::default(), 0, Default::default());
        let access = Access::new(view, address.clone(), Default::default());
        let running =
            kind.export.run(Input { stored: Some(state), arguments: Default::default(), context, access });
        let fits = EntityError::limit("or more bytes of collections", bytes, EXPORTED_BYTES_MAX);

        let (entity, key, version) = (json!(kind.present_name), json!(address.key()), kind.version);
        let warn_of = |what: String| warn(&printable(&format!("the key {key} of {entity} {what}")));
        match fits.and_then(|()| running.now_or_never().ok_or(EntityError::Unknown)?) {
            Ok(outcome) => {
                let state = String::from_utf8_lossy(&outcome.reply);
                let names = format!(r#""module":"{MODULE}","entity":{entity},"key":{key}"#);
                writeln!(output, r#"{{{names},"version":{version},"state":{state}}}"#)
                    .map_err(CliError::writing)?;
                written += 1;
                (state.len() > STATE_JSON_BYTES_MAX)
                    .then(|| warn_of("is too large for an import".to_owned()));
            }
            Err(error) => {
                warn_of(format!("is left out: {error}"));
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
