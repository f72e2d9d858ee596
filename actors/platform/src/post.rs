//! The only way to send messages to an actor's mailbox. The limits of actix are not reliable: `do_send` and `send`
//! ignore a full mailbox, and so does `try_send` on a fresh clone of the address. Dropping a `send` future also cancels
//! the message. So each message needs a permit from a limit that is counted here, is sent with `do_send`, and keeps the
//! permit until the receiver has processed it. If the mailbox is full, the sender gets an error and never waits.

use actix::dev::ToEnvelope;
use actix::{Actor, Addr, AsyncContext, Context, Handler, Message};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A future without an error type.
pub type Later<T> = Pin<Box<dyn Future<Output = T>>>;

/// The limit for messages on their way to one actor.
pub struct Permits {
    used: AtomicUsize,
    max: usize,
}

impl Permits {
    /// A limit of which nothing is in use.
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), max })
    }

    /// Takes a permit, if one is free.
    pub fn take(self: &Arc<Self>) -> Option<Permit> {
        if self.used.fetch_add(1, Ordering::Relaxed) < self.max {
            return Some(Permit(self.clone()));
        }
        self.used.fetch_sub(1, Ordering::Relaxed);
        None
    }

    /// Number of permits in use.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Acquire)
    }
}

/// A place in an actor's mailbox. Dropping it frees the place.
pub struct Permit(Arc<Permits>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Ordering::Release);
    }
}

/// A message in a mailbox, with its permit (`None` for control messages).
pub struct Posted<M> {
    /// The message.
    pub message: M,
    /// To be dropped when the message has been processed.
    pub permit: Option<Permit>,
}

impl<M: 'static> Message for Posted<M> {
    type Result = ();
}

/// The mailbox is full. Contains the message.
pub struct Full<M>(pub M);

/// The address of an actor, with its limit. Cheap to clone; clones share the limit.
pub struct Postbox<A: Actor> {
    address: Addr<A>,
    permits: Arc<Permits>,
}

impl<A: Actor> Clone for Postbox<A> {
    fn clone(&self) -> Self {
        Self { address: self.address.clone(), permits: self.permits.clone() }
    }
}

impl<A: Actor<Context = Context<A>>> Postbox<A> {
    /// Starts an actor on the calling thread. `create` gets the postbox of the new actor.
    pub fn start(in_flight_max: usize, create: impl FnOnce(Self) -> A) -> Self {
        let context = Context::new();
        let postbox = Self::new(context.address(), Permits::new(in_flight_max));
        context.run(create(postbox.clone()));
        postbox
    }
}

impl<A: Actor> Postbox<A> {
    /// An address with a limit.
    pub fn new(address: Addr<A>, permits: Arc<Permits>) -> Self {
        Self { address, permits }
    }

    /// Sends a message unless the limit is reached. Success does not mean that the actor is alive. If it has ended, the
    /// message is dropped, and with it the reply handle, which then answers by itself.
    pub fn post<M>(&self, message: M) -> Result<(), Full<M>>
    where
        M: Send + 'static,
        A: Handler<Posted<M>>,
        A::Context: ToEnvelope<A, Posted<M>>,
    {
        match self.permits.take() {
            Some(permit) => {
                self.deliver(Posted { message, permit: Some(permit) });
                Ok(())
            }
            None => Err(Full(message)),
        }
    }

    /// Sends a message without a permit. For the few messages that an actor gets from its owner or from its own work.
    /// Their senders limit their number.
    pub fn post_control<M>(&self, message: M)
    where
        M: Send + 'static,
        A: Handler<Posted<M>>,
        A::Context: ToEnvelope<A, Posted<M>>,
    {
        self.deliver(Posted { message, permit: None });
    }

    /// Sends a control message after `prepare`. It counts for [`Self::depth`] from before that, also beyond the limit.
    pub fn post_control_after<M>(&self, prepare: impl FnOnce(), message: M)
    where
        M: Send + 'static,
        A: Handler<Posted<M>>,
        A::Context: ToEnvelope<A, Posted<M>>,
    {
        self.permits.used.fetch_add(1, Ordering::Relaxed);
        let permit = Some(Permit(self.permits.clone()));
        prepare();
        self.deliver(Posted { message, permit });
    }

    #[allow(clippy::disallowed_methods)] // the only place where this is allowed
    fn deliver<M>(&self, posted: Posted<M>)
    where
        M: Send + 'static,
        A: Handler<Posted<M>>,
        A::Context: ToEnvelope<A, Posted<M>>,
    {
        self.address.do_send(posted);
    }

    /// The same mailbox for senders of one kind of message that do not know the actor.
    pub fn port<M>(&self) -> Port<M>
    where
        M: Send + 'static,
        A: Handler<Posted<M>>,
        A::Context: ToEnvelope<A, Posted<M>>,
    {
        let postbox = self.clone();
        Port(Arc::new(move |message, limited| {
            if limited {
                return postbox.post(message);
            }
            postbox.post_control(message);
            Ok(())
        }))
    }

    /// Whether the actor is alive.
    pub fn lives(&self) -> bool {
        self.address.connected()
    }

    /// Number of messages that wait or are being processed.
    pub fn depth(&self) -> usize {
        self.permits.used()
    }
}

type Deliver<M> = dyn Fn(M, bool) -> Result<(), Full<M>> + Send + Sync;

/// Accepts messages of one kind, without showing which actor receives them.
pub struct Port<M>(Arc<Deliver<M>>);

impl<M> Port<M> {
    /// See [`Postbox::post`].
    pub fn post(&self, message: M) -> Result<(), Full<M>> {
        (self.0)(message, true)
    }

    /// See [`Postbox::post_control`].
    pub fn post_control(&self, message: M) {
        let _ = (self.0)(message, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_counted_and_given_back() {
        let permits = Permits::new(2);
        let (first, second) = (permits.take(), permits.take());
        assert!(first.is_some() && second.is_some() && permits.take().is_none());
        drop(first);
        assert!(permits.take().is_some());
        assert_eq!(permits.used(), 1);
    }
}
