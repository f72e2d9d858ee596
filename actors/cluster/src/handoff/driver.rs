//! What both ends of a transfer do round their state machine: carry out its effects one after the other, and wake it at
//! the time that it asks for.

use actix::{Actor, ActorFutureExt, AsyncContext, Context, SpawnHandle, WrapFuture};
use std::collections::VecDeque;
use std::time::Duration;

/// The effects that wait, and the alarm.
pub(super) struct Driver<Effect> {
    pub(super) effects: VecDeque<Effect>,
    /// An effect that takes time is being carried out. The next one has to wait.
    is_busy: bool,
    alarm: Option<SpawnHandle>,
}

impl<Effect> Driver<Effect> {
    pub(super) fn new(effects: Vec<Effect>) -> Self {
        Self { effects: effects.into(), is_busy: false, alarm: None }
    }
}

/// The actor at one end of a transfer.
pub(super) trait TransferEnd: Actor<Context = Context<Self>> {
    type Effect;

    fn driver(&mut self) -> &mut Driver<Self::Effect>;

    fn is_closed(&self) -> bool;

    fn carry_out(&mut self, effect: Self::Effect, ctx: &mut Context<Self>);

    /// Tells others how far the transfer has come. It is called whenever no further effect can be carried out.
    fn publish(&self);

    /// How long until the state machine wants a tick.
    fn next_tick_in_ms(&self) -> Option<u64>;

    fn tick(&mut self, ctx: &mut Context<Self>);
}

/// Carries out the next effects, as far as possible now.
pub(super) fn go_on<End: TransferEnd>(end: &mut End, ctx: &mut Context<End>) {
    while !end.driver().is_busy && !end.is_closed() {
        let Some(effect) = end.driver().effects.pop_front() else { break };
        end.carry_out(effect, ctx);
    }
    end.publish();
    if end.is_closed() {
        return;
    }

    if let Some(alarm) = end.driver().alarm.take() {
        ctx.cancel_future(alarm);
    }
    end.driver().alarm = end.next_tick_in_ms().map(|pause_ms| {
        ctx.run_later(Duration::from_millis(pause_ms.max(1)), |end, ctx| {
            end.driver().alarm = None;
            end.tick(ctx);
        })
    });
}

/// Runs an effect that takes time. Further effects wait for it, so `then` has to lead to [`go_on`].
pub(super) fn in_turn<End: TransferEnd, T: 'static>(
    end: &mut End,
    ctx: &mut Context<End>,
    work: impl Future<Output = T> + 'static,
    then: impl FnOnce(&mut End, T, &mut Context<End>) + 'static,
) {
    debug_assert!(!end.driver().is_busy, "an effect began before the previous one ended");
    end.driver().is_busy = true;

    ctx.spawn(work.into_actor(end).map(|result, end, ctx| {
        end.driver().is_busy = false;
        then(end, result, ctx);
    }));
}
