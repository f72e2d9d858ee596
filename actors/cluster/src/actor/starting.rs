//! Calls the handler of a message, and turns each kind of result that actix allows into an encoded reply or a future.

use super::Call;
use actix::dev::MessageResponse;
use actix::{Actor, ActorFutureExt, Context, Handler, Message, Response, ResponseActFuture, ResponseFuture};
use ringwork_core::module::entries::{self, Handled};
use ringwork_core::module::item::type_name;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use tokio::sync::oneshot;

/// A message whose handler has returned.
pub(super) enum Started<A> {
    Replied(Handled),
    /// The handler can change the actor only while this future is polled.
    Waiting(ResponseActFuture<A, Handled>),
    /// actix polls the handler's future, so it can change the actor at any time until this one is ready.
    Spawned(ResponseActFuture<A, Handled>),
}

/// Decodes a message, and calls its handler.
pub(super) fn start<A, M>(
    call: Call<&[u8]>,
    actor: &mut A,
    ctx: &mut Context<A>,
) -> Result<Started<A>, String>
where
    A: Actor<Context = Context<A>> + Handler<Call<M>>,
    M: Message<Result: Serialize + DeserializeOwned> + DeserializeOwned + 'static,
{
    let message = entries::decode(call.message);
    let message: M = message.map_err(|error| format!("{} cannot be read: {error}", type_name::<M>()))?;
    let mut result = Some(actor.handle(call.with(message), ctx));

    // actix would spawn this future. Then nobody could tell which call has changed an entry.
    let any: &mut dyn Any = &mut result;
    if let Some(future) = any.downcast_mut::<Option<ResponseActFuture<A, M::Result>>>().and_then(Option::take)
    {
        return Ok(Started::Waiting(Box::pin(future.map(|reply, _, _| encode::<M>(reply)))));
    }
    if let Some(future) = any.downcast_mut::<Option<ResponseFuture<M::Result>>>().and_then(Option::take) {
        return Ok(Started::Waiting(Box::pin(actix::fut::wrap_future(async { encode::<M>(future.await) }))));
    }
    let lacks_actor = any.is::<Option<Response<M::Result>>>();

    let (sender, mut receiver) = oneshot::channel();
    if let Some(result) = result {
        result.handle(ctx, Some(sender));
    }
    if let Ok(reply) = receiver.try_recv() {
        return Ok(Started::Replied(encode::<M>(reply)));
    }
    let reply =
        Box::pin(actix::fut::wrap_future(async { receiver.await.map_or(Handled::Unknown, encode::<M>) }));
    Ok(if lacks_actor { Started::Waiting(reply) } else { Started::Spawned(reply) })
}

fn encode<M: Message<Result: Serialize + DeserializeOwned>>(reply: M::Result) -> Handled {
    match entries::encode(&reply) {
        Ok(reply) => Handled::Done(reply.into()),
        Err(error) => {
            tracing::error!(%error, "the reply to {} cannot be sent", type_name::<M>());
            Handled::Wrong(format!("the reply to {} cannot be encoded: {error}", type_name::<M>()))
        }
    }
}
