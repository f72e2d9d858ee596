//! How a program follows the events of a key, and watches a method.

use crate::call::api::client::{Entities, Key, Request};
use crate::call::api::entity::{Entity, Value};
use crate::call::routing::caller::Caller;
use crate::call::subscriptions::subscription::Subscription;
use crate::call::wire::existing::IF_EXISTS;
use crate::call::wire::protocol::{Call, Content, EVENTS, Identity};
use crate::call::wire::requests::ReadEvents;
use crate::error::EntityError;
use crate::store::rows::Address;
use futures_util::future::BoxFuture;
use ringwork_core::internal::value;
use ringwork_core::wire::blob::Blob;
use ringwork_http::front::guest::Guest;
use ringwork_http::visitors::quota::Quota;
use ringwork_platform::post::Permit;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::sync::Arc;

impl<E: Entity> Entities<E> {
    /// The events of a key that follow the one with the id `after`; with `None`, those from now on.
    pub async fn follow(&self, key: &str, after: Option<u64>) -> Result<Follower, EntityError> {
        Follower::begin(self.key(key), after, None).await
    }
}

impl Key {
    pub(crate) fn events(self) -> Request<()> {
        self.request(EVENTS, false, Ok(Vec::new()))
    }
}

fn permit(caller: &Caller) -> Result<Permit, EntityError> {
    caller.followers.take().ok_or_else(|| {
        caller.node.telemetry.requests_overloaded.increment();
        EntityError::Refused("this node has as many followers as http.streams_max allows".to_owned())
    })
}

pub(crate) fn unwatchable() -> EntityError {
    EntityError::Wrong("only a method with `&self` that is not `async` can be watched".to_owned())
}

/// A subscription before it begins.
struct Wanted {
    caller: Arc<Caller>,
    call: Call,
    is_shared: bool,
    quota: Option<Arc<Quota>>,
}

impl Wanted {
    async fn subscribe(&self) -> Result<Subscription, EntityError> {
        self.caller.layout().await?;
        Subscription::new(self.caller.clone(), self.call.clone(), self.is_shared, self.quota.clone())
    }
}

impl<R> Request<R> {
    fn wanted(self) -> Result<Wanted, EntityError> {
        if self.call.as_ref().is_ok_and(|call| call.method.starts_with(IF_EXISTS)) {
            let advice = "`existing` cannot be watched; use `at`, and `context.exists()` in the method";
            return Err(EntityError::Wrong(advice.to_owned()));
        }

        let call = Some(self.call?)
            .filter(|call| matches!(call.identity, Identity::Read))
            .ok_or_else(unwatchable)?;
        Ok(Wanted { caller: self.caller, call, is_shared: !self.takes_context, quota: self.quota })
    }

    /// The future is boxed, so that an idle socket has no room for it.
    pub(crate) fn subscribe(
        self,
        after: Option<u64>,
    ) -> BoxFuture<'static, Result<Subscription, EntityError>> {
        let wanted = self.wanted();
        Box::pin(async move {
            let mut subscription = wanted?.subscribe().await?;
            subscription.progress.last_id = after;
            Ok(subscription)
        })
    }

    /// Gets the reply of a plain `&self` method now, and again when it changes.
    pub fn watch(self) -> Result<Watcher<R>, EntityError> {
        Ok(Watcher {
            _permit: permit(&self.caller)?,
            wanted: self.wanted()?,
            subscription: None,
            reply: PhantomData,
        })
    }
}

/// Gets the replies of a method. It may skip some, but never goes back.
pub struct Watcher<R> {
    wanted: Wanted,
    subscription: Option<Subscription>,
    reply: PhantomData<fn() -> R>,
    _permit: Permit,
}

impl<R: Value> Watcher<R> {
    /// Waits for a reply that differs from the last one. It can be called again after an error.
    pub async fn next(&mut self) -> Result<R, EntityError> {
        let subscription = match &mut self.subscription {
            Some(subscription) => subscription,
            none => none.insert(self.wanted.subscribe().await?),
        };
        let read = subscription.next().await?;
        let Content::Reply(reply) = &read.observed.content else { return Err(unwatchable()) };
        value::read(reply).map_err(|why| EntityError::Failed(format!("the reply cannot be read: {why}")))
    }
}

/// An event of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Event {
    /// The events of a key are numbered from 1, without gaps.
    pub id: u64,
    /// What was published.
    pub json: String,
}

impl Event {
    /// Reads the JSON.
    pub fn parse<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(&self.json)
    }
}

/// For the client in another process.
pub fn event(id: u64, json: String) -> Event {
    Event { id, json }
}

/// Gets each event of a key once, and in order.
pub struct Follower {
    subscription: Subscription,
    received: VecDeque<Blob>,
    /// For a cluster that has no feed yet. Guests have their own limit, and cannot follow there.
    of_user: Option<(Arc<Caller>, Address, Permit)>,
}

impl Follower {
    pub(crate) async fn begin(
        key: Key,
        after: Option<u64>,
        guest: Option<&Guest>,
    ) -> Result<Self, EntityError> {
        let request = key.events().by_guest(guest);
        let of_user = match guest {
            Some(_) => None,
            None => Some((request.caller.clone(), request.call.clone()?.address, permit(&request.caller)?)),
        };
        let mut follower =
            Self { subscription: request.subscribe(after).await?, received: VecDeque::new(), of_user };

        // A guest learns at once that it is denied. That it is behind is an event of the stream.
        if after.is_none() || guest.is_some() {
            let before = follower.subscription.progress;
            match follower.fetch().await {
                Err(EntityError::Behind { .. }) => follower.subscription.go_back(before),
                other => other?,
            }
        }
        Ok(follower)
    }

    async fn fetch(&mut self) -> Result<(), EntityError> {
        let mut progress = self.subscription.progress;
        let after = progress.last_id;

        if let Some((caller, address, _)) =
            self.of_user.as_ref().filter(|it| it.0.require_visitors().is_err())
        {
            let read = ReadEvents { address: address.clone(), after };
            let page = caller.ask(caller.layout().await?.group_of(address), read).await;
            progress.last_id = match &page {
                Ok(page) => Some(page.last_id()),
                Err(EntityError::Behind { newest }) => Some(*newest),
                Err(_) => after,
            };
            self.subscription.go_back(progress);
            self.received = page?.events.into();
        } else if let Content::Events { page, .. } = &self.subscription.next().await?.observed.content {
            self.received = page.following(after).map(|(_, json)| json.clone()).collect();
        }
        Ok(())
    }

    /// The id after which the next event follows.
    pub fn last_id(&self) -> u64 {
        self.subscription.progress.last_id.unwrap_or(0) - self.received.len() as u64
    }

    /// Waits for the next event. After a refusal, or if the future is dropped, it can be called again without a loss.
    /// After [`EntityError::Behind`] it goes on behind the newest event.
    pub async fn next(&mut self) -> Result<Event, EntityError> {
        loop {
            if let Some(json) = self.received.pop_front() {
                return Ok(Event { id: self.last_id(), json: String::from_utf8_lossy(&json).into_owned() });
            }
            self.fetch().await?;
        }
    }
}
