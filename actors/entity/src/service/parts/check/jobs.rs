//! Checks waiting timers, messages and effects, and the replies that are kept for idempotency keys.

use super::report::Report;
use super::{Keys, Kinds, failed};
use crate::call::api::method::Method;
use crate::call::wire::existing::{ABSENT, unmarked};
use crate::error::panic_text;
use crate::store::disk::parse;
use crate::store::jobs::{Queued, StoredJob};
use crate::store::rows::{Address, JOB, NAMED_RECEIPT, QUEUED, join};
use crate::store::runs::workflow_of;
use ringwork_core::internal::value::{Note, with_ignored_fields};
use ringwork_core::module::outbox::Action;
use ringwork_http::front::problem::quoted;
use ringwork_server::command::client::CliError;
use ringwork_server::command::effects;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A receipt has the digest of its call before the reply.
const DIGEST_BYTES: usize = 20;

/// Runs code of the author. A panic is an error like any other.
pub(super) fn guarded<T>(code: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(code))
        .unwrap_or_else(|panic| Err(format!("it has panicked: {}", quoted(panic_text(&*panic)))))
}

fn method_of(kinds: &Kinds, entity: &str, name: &str) -> Option<&'static Method> {
    kinds.get(entity)?.methods.iter().find(|method| method.name == name)
}

/// Checks that the receiver of a stored call or effect exists, and can read it.
pub(super) fn check_action(
    action: &Action,
    kinds: &Kinds,
    address: &Address,
    place: &str,
    report: &mut Report,
) {
    let Action { service, name, body, .. } = action;
    let name = if service.is_empty() { name } else { unmarked(name) };
    if !service.is_empty() && !kinds.contains_key(service.as_str()) {
        return report.warn(
            address,
            place,
            format!("{service} is no entity of this program, so calls to it are not checked"),
        );
    }

    if service.is_empty() && effects::check_of(name).is_none() {
        return report.warn(
            address,
            place,
            format!("`Modules::effect` has not registered {name:?}, so it is not checked, and may never run"),
        );
    }

    let check = || {
        let read = if let Some(check) = effects::check_of(name).filter(|_| service.is_empty()) {
            check(body)
        } else {
            let lacking = || {
                format!(
                    "{service} has no method {name}; after a rename, add `#[formerly({name:?})]`, and otherwise \
                     cancel its calls with 'entities retire'"
                )
            };
            (method_of(kinds, service, name).ok_or_else(lacking)?.check_arguments)(body)
        };
        read.map_err(|why| format!("the arguments of {name} cannot be read: {why}"))
    };
    match with_ignored_fields(|| guarded(check)) {
        (Ok(()), ignored) => report.warn_of_ignored(address, place, ignored),
        (Err(why), _) => report.error(address, place, why),
    }
}

pub(super) fn check_waiting(mut rows: Keys<'_>, kinds: &Kinds, report: &mut Report) -> Result<(), CliError> {
    for kind in [JOB, QUEUED] {
        let prefix = join(&[&[kind]]);
        while let Some((row, value)) = rows.take(&prefix, false)? {
            let job = match kind {
                JOB => StoredJob::parse(&value).map_err(failed)?.job,
                _ => parse::<Queued>(&value).map_err(failed)?.job,
            };
            let action = job.action().filter(|_| workflow_of(&job).is_none());
            let Some((address, action)) = Address::of_row(&row).zip(action) else { continue };

            let place = match job.name().timer() {
                Some(timer) => format!("timer {timer:?}"),
                None if action.service.is_empty() => "effect".to_owned(),
                None => format!("message to {} {:?}", action.service, String::from_utf8_lossy(&action.key)),
            };
            report.checked.jobs += 1;
            check_action(action, kinds, &address, &place, report);
        }
    }
    Ok(())
}

pub(super) fn check_kept_replies(
    mut rows: Keys<'_>,
    kinds: &Kinds,
    report: &mut Report,
) -> Result<(), CliError> {
    let prefix = join(&[&[NAMED_RECEIPT]]);
    while let Some((row, value)) = rows.take(&prefix, false)? {
        let Some(address) =
            Address::of_row(&row).filter(|address| row.starts_with(&address.once_receipt("")))
        else {
            continue;
        };

        // The replies of earlier releases do not name their method. One that is gone cannot be called again.
        let reply = value.get(DIGEST_BYTES..).unwrap_or_default();
        let Some(method) = Note::Method.of(reply).and_then(|name| method_of(kinds, address.entity(), name))
        else {
            continue;
        };

        report.checked.replies += 1;
        if !reply.starts_with(ABSENT)
            && let Err(why) = guarded(|| (method.check_reply)(reply))
        {
            let advice = "to return another type, add a new method";
            report.error(
                &address,
                "kept reply",
                format!("a retry of {} cannot read it: {why}; {advice}", method.name),
            );
        }
    }
    Ok(())
}
