//! The traits that `#[entity]` implements.

use crate::call::wire::fields::storable;
use crate::call::wire::{existing, growth, variants};
use crate::error::{EntityError, panic_text};
use crate::store::indexes::{self, IndexId};
use crate::store::rows::KEY_BYTES_MAX;
use crate::store::runs::EFFECT_PREFIX;
use ringwork_core::internal::layout;
use ringwork_core::limits::ROUTING_KEY_BYTES_MAX;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::outbox::Outgoing;
use ringwork_core::wire::WireError;
use ringwork_http::front::problem::quoted;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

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

    /// How many of its last writes each key keeps in its history.
    #[doc(hidden)]
    const KEPT_CALLS: u32 = 0;

    /// Its methods with `#[index]`.
    #[doc(hidden)]
    const INDEXES: &'static [Index] = &[];

    /// Its functions with `#[convert(elements = …)]`, the lowest version first.
    #[doc(hidden)]
    const ELEMENT_CONVERSIONS: &'static [ElementConversion] = &[];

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

    /// Assigns each of [`Self::ELEMENT_CONVERSIONS`] to the collection in its field.
    #[doc(hidden)]
    fn assign_conversions(state: &Self::State) {
        let _ = state;
    }

    /// Calls [`Index::add_terms`] for each index.
    #[doc(hidden)]
    fn add_terms(state: &Self::State, terms: &mut Vec<Vec<u8>>) -> Result<(), EntityError> {
        let _ = (state, terms);
        Ok(())
    }

    /// Makes a message to a key, as in `context.send(Account::to("bob").deposit(500))`.
    fn to(key: impl AsRef<str>) -> Self::Client<Recipient> {
        Self::client(Recipient::of(key.as_ref(), false))
    }

    /// Like [`Self::to`], but the message is dropped if the key does not exist when it arrives.
    fn to_existing(key: impl AsRef<str>) -> Self::Client<Recipient> {
        Self::client(Recipient::of(key.as_ref(), true))
    }

    /// Makes the call of a timer, as in `context.set_timer("close", delay, Self::later().close())`.
    fn later() -> Self::Client<OwnKey> {
        Self::client(OwnKey(()))
    }
}

/// Reads an element as its old type, and returns it in the present one.
type ConvertElement = fn(&[u8]) -> Result<Box<dyn Any>, WireError>;

/// A function with `#[convert(elements = …)]`, without its types.
pub struct ElementConversion {
    pub(crate) field: &'static str,
    /// The last version that it takes.
    pub(crate) from: u32,
    pub(crate) convert: ConvertElement,
}

impl ElementConversion {
    /// For the collection at this path in the state.
    pub const fn new(field: &'static str, from: u32, convert: ConvertElement) -> Self {
        Self { field, from, convert }
    }

    /// Decodes an element, and passes it to an author's function.
    pub fn apply<Old: DeserializeOwned, New: 'static>(
        encoded: &[u8],
        function: fn(Old) -> New,
    ) -> Result<Box<dyn Any>, WireError> {
        Ok(Box::new(function(ringwork_core::module::entries::decode(encoded)?)))
    }
}

/// A method with `#[index]`, without its types.
#[derive(Clone, Copy)]
pub struct Index {
    pub(crate) name: &'static str,
    definition: fn() -> u32,
    earlier_definitions: fn() -> &'static [u32],
}

/// The hash is stored, so it must not change.
fn hash_of_definition(versions: &str, spelling: &str, hidden_type: &str) -> u32 {
    xxhash_rust::xxh3::xxh3_64(format!("{versions} {spelling}{hidden_type}").as_bytes()) as u32
}

impl Index {
    /// `definition` returns what [`Self::define`] has computed.
    pub const fn new(name: &'static str, definition: fn() -> u32) -> Self {
        Self { name, definition, earlier_definitions: || &[] }
    }

    /// `earlier_definitions` returns what [`Self::define_earlier`] has computed.
    pub const fn continuing(self, earlier_definitions: fn() -> &'static [u32]) -> Self {
        Self { earlier_definitions, ..self }
    }

    /// A hash of all that is known to change the terms: `versions` has that of the index and the entity's last
    /// conversion, and `spelling` the type `T` as it is written in the source.
    pub fn define<T: Ordered>(versions: &str, spelling: &str) -> u32 {
        // An alias can change while its spelling stays. Other indexes keep the hash that earlier releases have stored.
        let real = std::any::type_name::<T>();
        let is_spelled_out =
            layout::words_of(spelling).eq(layout::words_of(real)) && !layout::has_own_order(real);
        let hidden_type = if is_spelled_out { String::new() } else { layout::ordered_type::<T>() };

        hash_of_definition(versions, spelling, &hidden_type)
    }

    /// What [`Self::define`] has returned while the enums in `T` lacked their last variants. Such terms keep their
    /// bytes and their order, so the index goes on with them.
    pub fn define_earlier<T: Ordered>(versions: &str, spelling: &str) -> Vec<u32> {
        let earlier_types = variants::with_fewer(&T::SHAPE);
        earlier_types.iter().map(|hidden_type| hash_of_definition(versions, spelling, hidden_type)).collect()
    }

    /// The present definition, and then those whose entries it can continue.
    pub(crate) fn usable_ids(self) -> impl Iterator<Item = IndexId> {
        let earlier = (self.earlier_definitions)().iter();
        let earlier = earlier.map(move |definition| IndexId { definition: *definition, ..self.id() });
        std::iter::once(self.id()).chain(earlier)
    }

    /// Takes the definitions that a group has for this index, and returns those with which this program goes on. It
    /// returns `None` if the stored terms may have variants that mean something else here.
    pub(crate) fn continued(self, stored: &[u32]) -> Option<Vec<u32>> {
        let present = self.definition();
        if let Some(place) = stored.iter().position(|definition| *definition == present) {
            return Some(stored[..=place].to_vec());
        }
        (self.earlier_definitions)().contains(stored.last()?).then(|| [stored, &[present]].concat())
    }

    fn definition(self) -> u32 {
        (self.definition)()
    }

    pub(crate) fn id(self) -> IndexId {
        IndexId { name: self.name.to_owned(), definition: self.definition() }
    }

    pub(crate) fn label(self) -> Vec<u8> {
        indexes::label(self.name, self.definition())
    }

    /// Adds what the method returns to the terms of its key.
    pub fn add_terms<T: Ordered, I: IntoIterator<Item = T>>(
        self,
        method: impl Fn() -> I,
        terms: &mut Vec<Vec<u8>>,
    ) -> Result<(), EntityError> {
        self.add_encoded(&|| method().into_iter().map(|term| storable(&term)).collect(), terms)
    }

    fn add_encoded(
        self,
        method: &dyn Fn() -> Vec<Vec<u8>>,
        terms: &mut Vec<Vec<u8>>,
    ) -> Result<(), EntityError> {
        let mut found = catch_unwind(AssertUnwindSafe(method)).map_err(|panic| {
            EntityError::Failed(format!(
                "the index {} has panicked: {}",
                self.name,
                quoted(panic_text(&*panic))
            ))
        })?;
        found.sort_unstable();
        found.dedup();

        let longest = found.iter().map(Vec::len).max().unwrap_or(0);
        growth::TERMS
            .check(found.len())
            .and_then(|()| EntityError::limit("bytes in a term", longest, KEY_BYTES_MAX))
            .map_err(|error| EntityError::Wrong(format!("the index {} has {error}", self.name)))?;

        let label = self.label();
        terms.extend(found.iter().map(|term| [&label[..], term].concat()));
        Ok(())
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
    /// Whether its reply can depend on the caller.
    #[doc(hidden)]
    const TAKES_CONTEXT: bool = true;
    /// The names of its arguments, if they are known.
    #[doc(hidden)]
    const ARGUMENT_NAMES: Option<&'static [&'static str]> = None;

    /// Those of them that have no default.
    #[doc(hidden)]
    const REQUIRED_NAMES: &'static [&'static str] = &[];

    /// Calls the method on a state and a context, for a test of a workflow; `None` if it awaits.
    #[doc(hidden)]
    fn apply(self, state: &mut dyn Any, context: &mut dyn Any) -> Option<Self::Reply> {
        let _ = (state, context);
        None
    }

    /// Whether the reply is an `Err`.
    #[doc(hidden)]
    fn is_declined(reply: &Self::Reply) -> bool {
        let _ = reply;
        false
    }

    /// Whether the reply is a `Result`. Its route answers without the `Ok` or `Err` around the value.
    #[doc(hidden)]
    fn returns_result() -> bool {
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
pub struct Recipient {
    key: String,
    needs_key: bool,
}

impl Recipient {
    pub(crate) fn of(key: &str, needs_key: bool) -> Self {
        Self { key: key.to_owned(), needs_key }
    }
}

impl Target for Recipient {
    type Output<R> = Outgoing;

    fn take<M: Message>(self, message: M) -> Outgoing {
        // A panic only fails the call.
        crate::call::wire::encoding::check_nesting(&message).unwrap_or_else(|error| panic!("{error}"));

        // A message would refuse it too, but name the limit of other modules.
        let bytes = self.key.len();
        if !(1..=ROUTING_KEY_BYTES_MAX).contains(&bytes) {
            return Outgoing::refused(format!(
                "a message to a key of {bytes} bytes: 1 to {KEY_BYTES_MAX} are allowed"
            ));
        }

        let marked = self.needs_key.then(|| existing::marked(M::NAME));
        Outgoing::new(M::Entity::NAME, self.key.as_bytes(), marked.as_deref().or(Some(M::NAME)), &message)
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
        TimerCall(Recipient::of("-", false).take(message))
    }
}

/// The start of a workflow, as in `Self::later().fulfil(item)`.
#[must_use = "pass it to `context.run`"]
pub struct RunCall {
    pub(crate) entity: &'static str,
    /// It gets the name of the run.
    pub(crate) effect: Box<dyn FnOnce(&str) -> Outgoing>,
}

impl RunCall {
    #[doc(hidden)]
    pub fn of<E: Entity>(workflow: &'static str, arguments: impl Value) -> Self {
        let effect = move |run: &str| match crate::call::wire::encoding::check_nesting(&arguments) {
            Ok(()) => {
                Outgoing::new("", run.as_bytes(), Some(&format!("{EFFECT_PREFIX}{workflow}")), &arguments)
            }
            Err(error) => Outgoing::refused(error.to_string()),
        };
        Self { entity: E::NAME, effect: Box::new(effect) }
    }
}
