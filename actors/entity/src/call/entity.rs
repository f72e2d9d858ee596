//! The traits that `#[entity]` implements.

use crate::store::rows::KEY_BYTES_MAX;
use ringwork_core::limits::ROUTING_KEY_BYTES_MAX;
use ringwork_core::module::outbox::Outgoing;
use ringwork_core::wire::WireError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// What can be an argument or a reply.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent between nodes: add `#[derive(Serialize, Deserialize)]` to it"
)]
pub trait Value: Serialize + DeserializeOwned + 'static {}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned + 'static> Value for T {}

/// What can be the state of a key.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be an entity: add `#[derive(Default, Serialize, Deserialize)]` to it"
)]
pub trait State: Default + Value {}

#[diagnostic::do_not_recommend]
impl<T: Default + Value> State for T {}

/// A struct with one value for each key. [`entity`](macro@crate::entity) implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is no entity: put `#[ringwork::entity(\"name\")]` on its `impl`"
)]
pub trait Entity: Sized + 'static {
    /// The name under which it is stored. Its routes begin with it, unless it was renamed.
    const NAME: &'static str;

    /// The name that it has now.
    #[doc(hidden)]
    const PRESENT_NAME: &'static str = Self::NAME;

    /// The version of its state.
    #[doc(hidden)]
    const VERSION: u32 = 1;

    /// The same type. A bound on it gives one error for a missing derive, where a bound on `Self` gives many.
    #[doc(hidden)]
    type State: State;

    /// Has a method for each call.
    type Client<T: Target>;

    #[doc(hidden)]
    fn client<T: Target>(target: T) -> Self::Client<T>;

    /// Reads the state of an earlier version; `None` if the author has no function for that one.
    #[doc(hidden)]
    fn convert(version: u32, encoded: &[u8]) -> Option<Result<Self::State, WireError>> {
        let _ = (version, encoded);
        None
    }

    /// Makes a message to a key, as in `context.send(Account::to("bob").deposit(500))`.
    fn to(key: impl AsRef<str>) -> Self::Client<Recipient> {
        Self::client(Recipient(key.as_ref().to_owned()))
    }

    /// Makes the call of a timer, as in `context.set_timer("close", delay, Self::later().close())`.
    fn later() -> Self::Client<OwnKey> {
        Self::client(OwnKey(()))
    }
}

/// The arguments of one method.
pub trait Message: Value {
    /// Whose method it is.
    type Entity: Entity;
    /// What it returns.
    type Reply: Value;
    /// The name of the method.
    const NAME: &'static str;
    /// Whether it takes `&mut self`.
    const WRITES: bool;

    /// Whether the reply is an `Err`.
    #[doc(hidden)]
    fn is_declined(reply: &Self::Reply) -> bool {
        let _ = reply;
        false
    }
}

/// What a client does with its messages.
pub trait Target {
    /// The result for a method that returns `R`.
    type Output<R>;

    /// Takes the message.
    fn take<M: Message>(self, message: M) -> Self::Output<M::Reply>;
}

/// See [`Entity::to`].
pub struct Recipient(String);

impl Target for Recipient {
    type Output<R> = Outgoing;

    fn take<M: Message>(self, message: M) -> Outgoing {
        // A panic only fails the call.
        crate::call::encoding::check_nesting(&message).unwrap_or_else(|error| panic!("{error}"));

        // A message would refuse it too, but name the limit of other modules.
        let bytes = self.0.len();
        if !(1..=ROUTING_KEY_BYTES_MAX).contains(&bytes) {
            return Outgoing::refused(format!("a key of {bytes} bytes: 1 to {KEY_BYTES_MAX} are allowed"));
        }
        Outgoing::new(M::Entity::NAME, self.0.as_bytes(), Some(M::NAME), &message)
    }
}

/// See [`Entity::later`].
pub struct OwnKey(());

/// The call that a timer makes.
#[must_use = "pass it to `set_timer`"]
pub struct TimerCall(pub(crate) Outgoing);

impl Target for OwnKey {
    type Output<R> = TimerCall;

    fn take<M: Message>(self, message: M) -> TimerCall {
        // The timer's row has the key.
        TimerCall(Recipient("-".to_owned()).take(message))
    }
}
