//! Runs guards, and reads for subscriptions.

use super::author_code::Permit;
use super::{Leader, author_code, events, presence};
use crate::call::api::following::unwatchable;
use crate::call::api::method::{Allow, Guarding, Method};
use crate::call::wire::protocol::{Call, Content, EVENTS, Fault, Guest, Observed, Purpose, Visit};
use crate::call::wire::requests::{Observe, Question};
use crate::error::{EntityError, panic_text};
use bytes::Bytes;
use ringwork_core::internal::reason::Reason;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::codec;
use ringwork_http::front::problem::quoted;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// It is sent whole after each change, and a socket can have many.
const WATCHED_BYTES_MAX: usize = 256 * 1024;

/// The position of a subscriber to events, if the call names one.
fn events_after(call: &Call) -> Result<Option<u64>, Fault> {
    let has_position = call.method == EVENTS && !call.arguments.is_empty();
    Ok(has_position.then(|| codec::decode(&call.arguments)).transpose()?)
}

impl Leader {
    /// Returns the answer, unless this is a call that may run now.
    pub(super) fn receive_guests(
        &mut self,
        call: &Call,
        method: Method,
        permit: Permit,
    ) -> Result<Option<Blob>, Fault> {
        let Some(Visit { guests, purpose }) = call.visit.as_deref() else { return Ok(None) };
        if let Some(content) = self.deleted_events(call, method, guests)? {
            return self.observed(vec![false], content, false);
        }

        let allowed = self.guard(call, method, guests, None)?;
        if call.guest().is_some() && allowed != [true] {
            return Err(EntityError::Denied.into());
        }

        let exists = || self.group.pending.get(&call.address.state()).map(|state| state.is_some());
        let content = match purpose {
            Purpose::Call { may_create: false } if method.writes && !exists()? => {
                return Err(EntityError::NewKey.into());
            }
            Purpose::Call { .. } => return Ok(None),
            // The key may have been told, or deleted, while this call waited.
            Purpose::Presence { row, is_here } => {
                return Ok(
                    (!presence::is_news(&self.group, &call.address, row, *is_here)?).then(Blob::default)
                );
            }
            Purpose::Guards => Content::None,
            // The caller's version of the method may differ from this one.
            Purpose::SharedRead if method.takes_context => return Err(EntityError::Denied.into()),
            Purpose::OwnRead => self.content(call, method, permit, true)?,
            Purpose::SharedRead => self.content(call, method, permit, false)?,
        };

        let has_presence =
            call.guest().is_some() && presence::presence_of(&self.group, &call.address).is_some();
        self.observed(allowed, content, has_presence)
    }

    fn observed(
        &mut self,
        allowed: Vec<bool>,
        content: Content,
        has_presence: bool,
    ) -> Result<Option<Blob>, Fault> {
        self.observations += 1;
        Observe::answer(&Observed {
            at: (self.group.term, self.observations),
            allowed,
            content,
            has_presence,
        })
        .map(Some)
    }

    /// The events that a guest lacks up to a deletion, if the guard would have admitted them just before it.
    pub(super) fn deleted_events(
        &self,
        call: &Call,
        method: Method,
        guests: &[Guest],
    ) -> Result<Option<Content>, Fault> {
        let address = &call.address;
        if call.guest().is_some()
            && let Some(after) = events_after(call)?
            && let Some(newest) = self.group.pending.read::<u64>(&address.event(events::DELETED_THROUGH))?
            && after < newest
            && let Some(state) = self.group.pending.get(&address.deleted_state(newest))?
            && self.guard(call, method, guests, Some(state))? == [true]
        {
            let page = events::page_through(&|row| self.group.pending.get(row), address, after, newest)?;
            return Ok(Some(Content::Events { page, newest }));
        }
        Ok(None)
    }

    fn content(
        &self,
        call: &Call,
        method: Method,
        permit: Permit,
        is_own_read: bool,
    ) -> Result<Content, Fault> {
        if method.name == EVENTS {
            let is_guarded =
                matches!(method.allow, Allow::Guard(..)) && (!is_own_read || call.guest().is_some());
            let (page, newest) = events::page(
                &|row| self.group.pending.get(row),
                &call.address,
                events_after(call)?,
                is_guarded,
            )?;
            return Ok(Content::Events { page, newest });
        }
        if method.is_async || method.writes {
            return Err(unwatchable().into());
        }

        let reply = self.run_plain(call, method, permit)?.reply;
        EntityError::limit("bytes in a watched reply", reply.len(), WATCHED_BYTES_MAX)?;
        Ok(Content::Reply(reply))
    }

    /// Whether each guest is let in, by the present state or by a `deleted` one.
    fn guard(
        &self,
        call: &Call,
        method: Method,
        guests: &[Guest],
        deleted: Option<Bytes>,
    ) -> Result<Vec<bool>, Fault> {
        let entity = call.address.entity();
        let (name, guard) = match *method.allow {
            _ if guests.is_empty() => return Ok(Vec::new()),
            Allow::Anybody => return Ok(vec![true; guests.len()]),
            Allow::Visitors => return Ok(guests.iter().map(|guest| guest.0.is_some()).collect()),
            Allow::Guard(name, guard) => (name, guard),
            Allow::Nobody => {
                let (node, method) = (&self.local.node.name, method.name.trim_start_matches('\0'));
                let why =
                    format!("at node {node}, {method} of {entity} has no `allow`; {}", Reason::OtherVersion);
                return Err(EntityError::Refused(why).into());
            }
        };

        // The quarantine bars the guard for all visitors of the key, or each of them could crash a node.
        let permit = author_code::admit(&self.local, &call.address, name, 0).map_err(|barred| {
            if barred.is_brief { Fault::Busy } else { EntityError::Refused(barred.why).into() }
        })?;
        let mut input = author_code::input(&self.local, &self.shared, &self.group, call, None)?;
        author_code::show_jobs(&self.group, call, &mut input);
        input.stored = deleted.or(input.stored);
        // A shared read begins with its slowest subscriber. Those who may not read from there read by themselves.
        input.context.last_event_id = match events_after(call)? {
            Some(after) => after,
            None => events::newest_event(&self.group, &call.address)?,
        };

        let access = input.access.clone();

        let asked = permit.run(&call.address, || {
            catch_unwind(AssertUnwindSafe(|| guard(Guarding(input, guests)))).unwrap_or_else(|panic| {
                Err(EntityError::Failed(format!(
                    "the guard {name} has panicked: {}",
                    quoted(panic_text(&*panic))
                )))
            })
        });
        Ok(access.take_failure().map_or(asked, Err)?)
    }
}
