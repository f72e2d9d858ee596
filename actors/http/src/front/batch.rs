//! What the batch routes of all modules share: their limits, and how their bodies are read.

use super::budget::Reserved;
use super::{AppState, Problem, input};
use actix_web::HttpRequest;
use actix_web::web::Payload;
use ringwork_core::routing::quorum::Refusal;
use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::marker::PhantomData;

/// The most entries in a batch.
pub const ENTRIES_MAX: usize = 1000;
/// The largest body of a batch.
pub const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Parsed entries take up to this many times the size of their JSON.
const PARSED_TIMES: usize = 8;

/// Reads the JSON of a batch. Keep the reservation as long as the entries.
pub async fn read<T: DeserializeOwned>(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
    example: &str,
) -> Result<(T, Reserved), Problem> {
    let mut room = state.answers.reserve(0).ok_or_else(|| Problem::refused(&Refusal::Overloaded))?;
    let grow = |bytes| room.grow(PARSED_TIMES * bytes);
    let bytes = input::body_with_room(request, payload, BODY_BYTES_MAX, state.request_timeout, grow).await?;
    Ok((input::json(request, &bytes, example)?, room))
}

/// For `#[serde(deserialize_with)]`: a list of at most [`ENTRIES_MAX`] entries.
pub fn entries<'de, D: Deserializer<'de>, T: Deserialize<'de>>(list: D) -> Result<Vec<T>, D::Error> {
    struct Entries<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Entries<T> {
        type Value = Vec<T>;

        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
            let mut entries = Vec::new();
            let numbered = |number, error| A::Error::custom(format!("entry {number}: {error}"));
            while let Some(entry) = list.next_element().map_err(|error| numbered(entries.len() + 1, error))? {
                if entries.len() == ENTRIES_MAX {
                    return Err(A::Error::custom(format!("a batch has at most {ENTRIES_MAX} entries")));
                }
                entries.push(entry);
            }
            Ok(entries)
        }
    }

    list.deserialize_seq(Entries(PhantomData))
}
