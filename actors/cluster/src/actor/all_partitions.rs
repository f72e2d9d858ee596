//! A read that goes to the actors of all partitions: `chat.all().ask(Count, 0, |sum, count| sum + count).await?`.

use super::coordinator::{answer_of, command, decode, reply_of, wrong};
use super::{ActorModule, Call, Hosted, OfActor};
use crate::request::{CallError, Degraded, GroupOptions, Service};
use actix::{Handler, Message};
use futures_util::StreamExt;
use ringwork_core::module::entries::{EntriesReply, Handled, Mode};
use ringwork_core::routing::quorum::Refusal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The actors of all partitions.
pub struct AllActors<'a, A: ActorModule> {
    service: &'a Service<OfActor<A>>,
    options: GroupOptions,
}

impl<A: ActorModule> Service<OfActor<A>> {
    /// The actors of all partitions, for a read with options.
    pub fn all(&self) -> AllActors<'_, A> {
        AllActors { service: self, options: GroupOptions::default() }
    }

    /// Sends a read to all partitions, and combines the replies: see [`AllActors::ask`].
    pub async fn ask_all<M, T>(
        &self,
        message: M,
        all: T,
        combine: impl FnMut(T, M::Result) -> T,
    ) -> Result<T, CallError>
    where
        A: Handler<Call<M>>,
        M: Message<Result: DeserializeOwned> + Serialize + DeserializeOwned + 'static,
    {
        self.all().ask(message, all, combine).await
    }
}

impl<A: ActorModule> AllActors<'_, A> {
    /// Sets the time limit for all partitions together. By default, each has ten seconds.
    pub fn within(self, within: Duration) -> Self {
        Self { options: GroupOptions { within: Some(within), ..self.options }, ..self }
    }

    /// Accepts replies that may lack acknowledged writes, and leaves out entries that this program cannot read.
    pub fn allow_degraded(self) -> Self {
        Self { options: GroupOptions { degraded: Degraded::Allowed, ..self.options }, ..self }
    }

    /// Sends a read to all partitions, and combines the replies. Each key is covered by one of them: see
    /// [`Call::covers`]. Only what was written a moment ago may be missing. A partition without a complete replica is
    /// asked again, like a key.
    pub async fn ask<M, T>(
        &self,
        message: M,
        mut all: T,
        mut combine: impl FnMut(T, M::Result) -> T,
    ) -> Result<T, CallError>
    where
        A: Handler<Call<M>>,
        M: Message<Result: DeserializeOwned> + Serialize + DeserializeOwned + 'static,
    {
        let head = self.service.head(&[], &message)?;
        if head.mode != Mode::Read {
            return Err(wrong(format!("{:?} is no read, so it cannot go to all partitions", head.name)));
        }

        let for_group = |group| {
            let mut head = head.clone();
            head.mode = Mode::Group(group);
            if self.options.degraded == Degraded::Allowed {
                head.skip_unreadable();
            }
            Ok(command(head))
        };
        let is_usable = |reply: &EntriesReply<Hosted<A>>| match reply {
            EntriesReply::Answer(answer) => answer.handled != Handled::Differs,
            _ => true,
        };

        let mut replies = std::pin::pin!(self.service.read_groups(self.options, for_group, is_usable));
        while let Some(reply) = replies.next().await {
            let reply = reply_of(answer_of(reply?)?)?.ok_or(CallError::Refused(Refusal::Incomplete))?;
            all = combine(all, decode(&reply, head.mode)?);
        }
        Ok(all)
    }
}
