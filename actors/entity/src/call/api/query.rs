//! How a program finds the keys of an entity: all of them, or by an index.

use crate::call::api::client::{Entities, check_deadline};
use crate::call::api::entity::{Entity, Index};
use crate::call::api::inner_calls::Origin;
use crate::call::routing::caller::{Caller, WITHIN};
use crate::call::routing::coverage;
use crate::call::wire::fields::{Fields, whole};
use crate::call::wire::protocol::Scan;
use crate::error::EntityError;
use crate::store::indexes::IndexId;
use crate::store::rows::{KEY_BYTES_MAX, join};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::blob::Blob;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const PAGE_ENTRIES: usize = 100;
pub(crate) const PAGE_ENTRIES_MAX: usize = 1000;
/// A term and a key, and one byte to get behind them.
const BOUND_BYTES_MAX: usize = 2 * KEY_BYTES_MAX + 1;

/// An entity with a method for each of its indexes. [`entity`](macro@crate::entity) implements it.
pub trait Indexed: Entity {
    /// Has those methods.
    type Indexes;

    /// Makes one.
    fn indexes(entities: Entities<Self>) -> Self::Indexes;
}

impl<E: Entity> Entities<E> {
    /// Has a method for each `#[index]`, which returns an [`IndexQuery`].
    pub fn index(&self) -> E::Indexes
    where
        E: Indexed,
    {
        E::indexes(self.clone())
    }

    /// The keys that have a state. It is like an index in which each key is its own term.
    pub fn keys(&self) -> IndexQuery<String, (String,)> {
        query(self, None)
    }
}

/// Begins a query of an index, or of the keys.
pub fn query<E: Entity, T, F>(entities: &Entities<E>, index: Option<Index>) -> IndexQuery<T, F> {
    let selection = Selection::new(entities.caller.clone(), E::NAME, index);
    IndexQuery(Selection { origin: entities.origin.clone(), ..selection }, PhantomData)
}

/// Keys in the order of their terms, and of the keys themselves where terms are equal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct IndexPage<T> {
    /// A key is there once for each of its terms that match.
    pub entries: Vec<IndexEntry<T>>,
    /// Where the next page begins, unless this is the last one.
    pub next: Option<String>,
    /// Whether there are [`Self::unindexed`] keys. They may match, and yet be missing in `entries`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// The keys whose terms could not be computed, for example because their state cannot be read. They can be
    /// anybody's, so they are not serialized.
    #[serde(skip)]
    pub unindexed: Vec<String>,
}

/// A key that a query has found.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct IndexEntry<T> {
    /// The key.
    pub key: String,
    /// The term by which it was found.
    pub term: T,
}

/// A query that runs when it is awaited, and returns an [`IndexPage`]. It sees all calls that have ended before.
///
/// `T` is the type of the terms. `F` is a tuple of their fields, without those that [`Self::equal`] has fixed.
#[must_use = "a query runs when it is awaited"]
pub struct IndexQuery<T, F>(pub(crate) Selection, PhantomData<fn() -> (T, F)>);

impl<T, F> IndexQuery<T, F> {
    /// Only terms whose next field has this value. A term that is no tuple has one field.
    pub fn equal<Q: ToOwned<Owned = F::First> + ?Sized>(mut self, value: &Q) -> IndexQuery<T, F::Rest>
    where
        F: Fields,
    {
        self.0.equal(&value.to_owned().ordered());
        IndexQuery(self.0, PhantomData)
    }

    /// Only terms whose next field is in this range.
    pub fn range(mut self, values: impl RangeBounds<F::First>) -> IndexQuery<T, ()>
    where
        F: Fields,
    {
        self.0.range(values.start_bound().map(Ordered::ordered), values.end_bound().map(Ordered::ordered));
        IndexQuery(self.0, PhantomData)
    }

    /// Only terms whose next field is a text with this beginning.
    pub fn starts_with(mut self, text: &str) -> IndexQuery<T, ()>
    where
        F: Fields<First = String>,
    {
        self.0.starts_with(text);
        IndexQuery(self.0, PhantomData)
    }

    /// Reverses the order.
    pub fn rev(self) -> Self {
        Self(Selection { is_reversed: !self.0.is_reversed, ..self.0 }, PhantomData)
    }

    /// Sets the size of the page: 100 by default, and up to 1000.
    pub fn take(self, most: usize) -> Self {
        Self(Selection { most, ..self.0 }, PhantomData)
    }

    /// Goes on after the page that has this [`IndexPage::next`]; with `None`, it begins.
    pub fn after(self, cursor: Option<String>) -> Self {
        Self(Selection { cursor, ..self.0 }, PhantomData)
    }

    /// Sets the deadline: 10 seconds by default, and up to 90.
    pub fn within(self, within: Duration) -> Self {
        Self(Selection { within, ..self.0 }, PhantomData)
    }
}

impl<T: Ordered + 'static, F> IntoFuture for IndexQuery<T, F> {
    type Output = Result<IndexPage<T>, EntityError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.0.run().await?.typed() })
    }
}

/// A query without its types. Its bounds are rows without the prefix of the index: a term, and then a key.
pub(crate) struct Selection {
    caller: Arc<Caller>,
    origin: Option<Arc<Origin>>,
    entity: &'static str,
    index: Option<Index>,
    /// The fields that are fixed.
    fixed: Vec<u8>,
    first: Bytes,
    end: Option<Bytes>,
    pub(crate) is_reversed: bool,
    pub(crate) most: usize,
    pub(crate) cursor: Option<String>,
    pub(crate) within: Duration,
}

/// The first bytes after all that have this prefix.
fn behind(prefix: &[u8]) -> Option<Bytes> {
    if let Bound::Excluded(end) = KeyRange::prefix(prefix).end { Some(end) } else { None }
}

impl Selection {
    fn new(caller: Arc<Caller>, entity: &'static str, index: Option<Index>) -> Self {
        let (origin, fixed, first, end, is_reversed, cursor) = Default::default();
        Self {
            caller,
            origin,
            entity,
            index,
            fixed,
            first,
            end,
            is_reversed,
            most: PAGE_ENTRIES,
            cursor,
            within: WITHIN,
        }
    }

    /// In both, `None` is behind all rows.
    fn begin_at(&mut self, first: Option<Bytes>) {
        match first {
            Some(first) => self.first = first.max(self.first.clone()),
            None => self.end_at(Some(Bytes::new())),
        }
    }

    fn end_at(&mut self, end: Option<Bytes>) {
        self.end = self.end.take().into_iter().chain(end).min();
    }

    /// The first row whose next field has this value, and the first one after those.
    fn rows_with(&self, value: &[u8]) -> (Option<Bytes>, Option<Bytes>) {
        if self.index.is_none() {
            let key = whole::<Vec<u8>>(value).unwrap_or_default();
            return (Some(join(&[&key])), Some(join(&[&key, &[0]])));
        }
        let prefix = join(&[&self.fixed, value]);
        (Some(prefix.clone()), behind(&prefix))
    }

    pub(crate) fn equal(&mut self, value: &[u8]) {
        self.range(Bound::Included(value.to_vec()), Bound::Included(value.to_vec()));
        self.fixed.extend(value);
    }

    pub(crate) fn range(&mut self, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) {
        if let Bound::Included((first, _)) | Bound::Excluded((_, first)) = start.map(|it| self.rows_with(&it))
        {
            self.begin_at(first);
        }
        if let Bound::Included((_, end)) | Bound::Excluded((end, _)) = end.map(|it| self.rows_with(&it)) {
            self.end_at(end);
        }
    }

    pub(crate) fn starts_with(&mut self, text: &str) {
        // Two bytes end the encoding of a text.
        let encoded = text.to_owned().ordered();
        let begun = if self.index.is_some() { &encoded[..encoded.len() - 2] } else { text.as_bytes() };
        let prefix = join(&[&self.fixed, begun]);
        self.end_at(behind(&prefix));
        self.begin_at(Some(prefix));
    }

    /// A cursor is a row with this checksum, so that one of another index is refused.
    fn checksum(&self, index: Option<&IndexId>, row: &[u8]) -> [u8; 4] {
        let label = index.map(IndexId::label).unwrap_or_default();
        (xxhash_rust::xxh3::xxh3_64(&[self.entity.as_bytes(), &label, row].concat()) as u32).to_be_bytes()
    }

    fn apply_cursor(&mut self) -> Option<()> {
        let Some(cursor) = self.cursor.take() else { return Some(()) };
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(cursor).ok()?;
        let (checksum, row) = bytes.split_first_chunk()?;
        let is_own = match self.index {
            Some(index) => index.usable_ids().any(|id| *checksum == self.checksum(Some(&id), row)),
            None => *checksum == self.checksum(None, row),
        };
        is_own.then_some(())?;

        match self.is_reversed {
            true => self.end_at(Some(join(&[row]))),
            false => self.begin_at(Some(join(&[row, &[0]]))),
        }
        Some(())
    }

    pub(crate) fn run(mut self) -> BoxFuture<'static, Result<FoundRows, EntityError>> {
        Box::pin(async move {
            let Self { entity, index, most, is_reversed, within, .. } = self;
            check_deadline(within)?;
            if !(1..=PAGE_ENTRIES_MAX).contains(&most) {
                return Err(EntityError::Wrong(format!(
                    "a page of {most} entries: 1 to {PAGE_ENTRIES_MAX} are allowed"
                )));
            }
            let foreign =
                || EntityError::Wrong("`after` takes the `next` of a page of this index".to_owned());
            self.apply_cursor().ok_or_else(foreign)?;

            // No row is so long, so the rest of a bound decides nothing. One more row tells whether a page follows.
            let bound = |bytes: &Bytes| Blob(bytes.slice(..bytes.len().min(BOUND_BYTES_MAX)));
            let (first, end) = (bound(&self.first), self.end.as_ref().map(bound));
            let scan = Scan {
                entity: entity.to_owned(),
                index: index.map(Index::id),
                first,
                end,
                is_reversed,
                most: most + 1,
            };
            let can_use = move |stored: &[u32]| index.is_some_and(|index| index.continued(stored).is_some());
            let coverage::Covered { mut rows, unindexed } =
                coverage::scan(&self.caller, &scan, &can_use, within).await?;
            if let Some(origin) = &self.origin {
                rows.iter().for_each(|row| origin.note_read(row));
            }

            let has_more = rows.len() > most;
            rows.truncate(most);
            // With the stored definition, a node with the earlier program takes the cursor, too.
            let cursor = |row: &Blob| {
                let stored = index.map(|index| coverage::stored_id(&self.caller, entity, index.id()));
                BASE64_URL_SAFE_NO_PAD.encode(join(&[&self.checksum(stored.as_ref(), row), row]))
            };
            Ok(FoundRows {
                next: rows.last().filter(|_| has_more).map(cursor),
                rows,
                index,
                unindexed: Vec::from_iter(unindexed),
            })
        })
    }
}

/// A page without its types.
pub(crate) struct FoundRows {
    index: Option<Index>,
    rows: Vec<Blob>,
    next: Option<String>,
    unindexed: Vec<String>,
}

impl FoundRows {
    pub(crate) fn typed<T: Ordered>(self) -> Result<IndexPage<T>, EntityError> {
        let entry = |row: &Blob| {
            let mut key = &row[..];
            let term = if self.index.is_some() { T::take(&mut key) } else { whole(&key.to_vec().ordered()) }?;
            Some(IndexEntry { key: String::from_utf8(key.to_vec()).ok()?, term })
        };
        let entries = self.rows.iter().map(entry).collect::<Option<_>>().ok_or_else(|| {
            let name = self.index.map(|index| index.name).unwrap_or_default();
            let advice = "raise its version, or finish the deploy of a new variant";
            EntityError::Failed(format!("the index {name} has terms of another type; {advice}"))
        })?;
        Ok(IndexPage {
            entries,
            next: self.next,
            incomplete: !self.unindexed.is_empty(),
            unindexed: self.unindexed,
        })
    }
}
