//! What an application learns about a visitor.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use std::sync::Arc;

/// OpenID Connect's limit for `sub`.
const ID_BYTES_MAX: usize = 255;

/// A user of the application, who has logged in with a token of its identity provider. A handler of a
/// `visitor_route` can take it as an argument.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Visitor(Arc<Claims>);

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Claims {
    id: String,
    /// A text takes far less memory than a tree, and most guards only need the id.
    json: String,
}

impl Visitor {
    pub(super) fn new(id: &str, claims: &Value) -> Self {
        Self(Arc::new(Claims { id: id.to_owned(), json: claims.to_string() }))
    }

    /// The claim `sub` of the token, or that which `visitors.id_claim` names. For one of `visitors.other_providers`
    /// it begins with the provider's name and a colon.
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Another claim; `None` if the token lacks it, or has it with another type.
    pub fn claim<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        T::deserialize(self.claims().get(name)?).ok()
    }

    fn claims(&self) -> Value {
        serde_json::from_str(&self.0.json).unwrap_or_default()
    }

    /// A visitor without a token.
    pub fn for_test(id: &str) -> Self {
        Self::new(id, &json!({ "sub": id }))
    }

    /// Adds a claim, for tests.
    pub fn with_claim(self, name: &str, value: impl Serialize) -> Self {
        let mut claims = self.claims();
        claims[name] = json!(value);
        Self::new(self.id(), &claims)
    }

    /// What is stored for an idempotency key of this visitor, so that no other visitor's key equals it.
    pub fn own_key(&self, idempotency_key: &str) -> String {
        use base64::prelude::{BASE64_STANDARD, Engine};
        let digest = super::keys::sha256([self.id(), idempotency_key].join("\0").as_bytes());
        BASE64_STANDARD.encode(&digest[..24])
    }

    /// For messages between nodes. With `Deserialize`, a method could take a visitor that its caller has made up.
    #[doc(hidden)]
    pub fn write<S: Serializer>(visitor: &Option<Self>, to: S) -> Result<S::Ok, S::Error> {
        visitor.as_ref().map(|visitor| &*visitor.0).serialize(to)
    }

    #[doc(hidden)]
    pub fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Self>, D::Error> {
        Ok(Option::deserialize(from)?.map(Arc::new).map(Self))
    }
}

pub(super) fn check_id(id: &str) -> Result<(), String> {
    if (1..=ID_BYTES_MAX).contains(&id.len()) && !id.contains(char::is_control) {
        return Ok(());
    }
    Err(format!("the id of a visitor has 1 to {ID_BYTES_MAX} bytes of UTF-8, without control characters"))
}
