//! An entity that remembers the order of its changes, and does whatever a test asks for.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How far an account may go below zero.
const CREDIT: i64 = 100;

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) cents: i64,
    /// One for each change. Each is also an event.
    pub(crate) tokens: Vec<u64>,
    pub(crate) text: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Also {
    /// The receiver notes the next token.
    Transfer(String, i64),
    /// So does the timer, after so many milliseconds.
    Timer(u64),
    Ring,
    Publish(usize),
    /// So many events of so many bytes.
    PublishLarge(usize, usize),
    /// So many timers, for tomorrow.
    Timers(usize),
    Pad(usize),
    Delete,
    Decline,
    Panic,
}

/// An effect, with the token of its call.
#[derive(Serialize, Deserialize)]
pub(crate) struct Ring(pub(crate) u64);

impl Effect for Ring {
    const NAME: &str = "ring";
}

/// An alias, which the macro cannot see through.
type Changes = Result<usize, String>;

#[ringwork::entity("probes", events)]
impl Probe {
    /// Returns the number of changes so far.
    #[route]
    pub(crate) fn change(
        &mut self,
        context: &mut Context,
        token: u64,
        #[serde(default)] also: Vec<Also>,
    ) -> Changes {
        self.tokens.push(token);
        context.publish(token);
        for also in also {
            match also {
                Also::Transfer(to, cents) => {
                    self.cents -= cents;
                    context.send(Self::to(to).receive(token + 1, cents));
                }
                Also::Timer(ms) => {
                    let call = Self::later().change(token + 1, vec![Also::Ring]);
                    context.set_timer(&token.to_string(), Duration::from_millis(ms), call);
                }
                Also::Ring => context.start(Ring(token)),
                Also::Publish(count) => (0..count).for_each(|number| context.publish(number)),
                Also::PublishLarge(count, bytes) => {
                    (0..count).for_each(|_| context.publish(" ".repeat(bytes)))
                }
                Also::Timers(count) => (0..count).for_each(|number| {
                    let call = Self::later().put(String::new());
                    context.set_timer(&format!("{token}.{number}"), Duration::from_hours(24), call);
                }),
                Also::Pad(bytes) => self.text = " ".repeat(bytes),
                Also::Delete => context.delete(),
                Also::Decline => return Err("declined".to_owned()),
                Also::Panic => panic!("as asked"),
            }
        }
        if self.cents < -CREDIT { Err("too little money".to_owned()) } else { Ok(self.tokens.len()) }
    }

    #[route]
    async fn slowly(&mut self, context: &mut Context, token: u64, ms: u64) -> Changes {
        tokio::time::sleep(Duration::from_millis(ms)).await;
        self.change(context, token, Vec::new())
    }

    fn receive(&mut self, context: &mut Context, token: u64, cents: i64) -> Changes {
        self.cents += cents;
        self.change(context, token, Vec::new())
    }

    #[route]
    async fn count_at(&self, context: &Context, other: String) -> Result<usize, EntityError> {
        context.entities::<Self>().at(other).count().await
    }

    /// Changes another key twice, and then takes its time.
    async fn forward(&mut self, context: &Context, other: String) -> Result<(), EntityError> {
        for _ in 0..2 {
            let _ = context.entities::<Self>().at(&other).change(7, Vec::new()).await?;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    fn reply_with(&mut self, bytes: usize) -> String {
        self.tokens.clear();
        " ".repeat(bytes)
    }

    #[route]
    fn has(&self, tokens: Vec<u64>) -> bool {
        self.tokens == tokens
    }

    #[route]
    fn count(&self) -> usize {
        self.tokens.len()
    }

    #[route]
    fn show(&self) -> Self {
        self.clone()
    }

    #[route(permission = "put")]
    fn put(&mut self, text: String) {
        self.text = text;
    }

    #[route]
    fn user(&self, context: &Context) -> Option<String> {
        context.user().map(str::to_owned)
    }
}
