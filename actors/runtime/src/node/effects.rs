//! How a program says what its effects do.

use super::NodeBuilder;
use ringwork_cluster::context::modules::{AnswerFailure, HostedEffect, RunEffect};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::entries;
use ringwork_core::module::outbox::{ATTEMPTS_MAX, Action, Effect, Outgoing};
use std::sync::Arc;

const TIMEOUT_MS_MAX: u128 = 3_600_000;

fn decode<E: Effect>(action: &Action) -> Result<E, String> {
    entries::decode(&action.body).map_err(|error| error.to_string())
}

impl NodeBuilder {
    /// Says how the effect `E` is carried out. `run` gets an id that is the same in every attempt. After an error, or
    /// [`Effect::TIMEOUT`], it is tried again.
    pub fn effect<E: Effect>(
        self,
        run: impl AsyncFn(E, CallId) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let run = Arc::new(run);
        let run: RunEffect = Box::new(move |_, delivery| {
            let run = run.clone();
            Box::pin(async move { run(decode(&delivery.action)?, delivery.id).await.map(|()| None) })
        });
        self.host_effect::<E>(run, None)
    }

    /// As [`Self::effect`], for an effect with a result. `answer` makes the message that brings it to the key that has
    /// started the effect. After the last attempt it gets the last error.
    #[doc(hidden)]
    pub fn effect_with_answer<E: Effect, T: 'static>(
        self,
        run: impl AsyncFn(E, CallId) -> Result<T, String> + Send + Sync + 'static,
        answer: impl Fn(&str, E, Result<T, String>) -> Outgoing + Send + Sync + 'static,
    ) -> Self {
        let answer = Arc::new(move |key: &[u8], action: &Action, result| {
            let key = std::str::from_utf8(key).map_err(|_| "only a key that is a text can get an answer")?;
            answer(key, decode(action)?, result).into_action()
        });

        let (run, of_success) = (Arc::new(run), answer.clone());
        let run: RunEffect = Box::new(move |key, delivery| {
            let (run, answer, key) = (run.clone(), of_success.clone(), key.to_vec());
            Box::pin(async move {
                let result = run(decode(&delivery.action)?, delivery.id).await?;
                answer(&key, &delivery.action, Ok(result)).map(Some)
            })
        });
        self.host_effect::<E>(run, Some(Box::new(move |key, action, why| answer(key, action, Err(why)))))
    }

    /// For a rehearsal: the effects so far succeed without running, unless `stubs` registers them anew.
    #[doc(hidden)]
    pub fn with_stubbed_effects(mut self, stubs: fn(Self) -> Self) -> Self {
        let real = std::mem::take(&mut self.effects);
        let mut stubbed = stubs(self);

        for (name, effect) in real {
            if stubbed.effects.iter().all(|(stub, _)| *stub != name) {
                let run: RunEffect = Box::new(|_, _| Box::pin(async { Ok(None) }));
                stubbed.effects.push((name, HostedEffect { run, ..effect }));
            }
        }
        stubbed
    }

    fn host_effect<E: Effect>(mut self, run: RunEffect, answer_failure: Option<AnswerFailure>) -> Self {
        const {
            assert!(E::ATTEMPTS >= 1 && E::ATTEMPTS <= ATTEMPTS_MAX, "an effect has 1 to 32 ATTEMPTS");
            let timeout_ms = E::TIMEOUT.as_millis();
            assert!(
                timeout_ms >= 1 && timeout_ms <= TIMEOUT_MS_MAX,
                "the TIMEOUT of an effect is 1 ms to an hour"
            );
        }
        let effect = HostedEffect { run, answer_failure, timeout: E::TIMEOUT, attempts: E::ATTEMPTS };
        self.effects.push((E::NAME, effect));
        self
    }
}
