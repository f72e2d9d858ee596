//! The route of an index: `GET /NAME/INDEX`, with the selection in the query.

use super::{TIMEOUT, TIMEOUT_MS_MAX, response, success};
use crate::call::api::client::WITHIN_MAX;
use crate::call::api::entity::{Index, Value};
use crate::call::api::query::{FoundRows, PAGE_ENTRIES, PAGE_ENTRIES_MAX, Selection};
use crate::call::wire::fields::whole;
use crate::error::EntityError;
use crate::service::admin;
use actix_web::{HttpRequest, HttpResponse};
use ringwork_core::module::item::order::Ordered;
use ringwork_http::front::input::Query;
use ringwork_http::front::openapi::{Api, number};
use ringwork_http::front::problem::quoted;
use ringwork_http::front::{AppState, Problem};
use schemars::SchemaGenerator;
use serde_json::json;
use std::any::TypeId;
use std::ops::Bound;
use std::time::Duration;

/// A field of a term, without its type.
pub struct TermField {
    parse: fn(&str) -> Result<Vec<u8>, String>,
    kind: fn() -> TypeId,
}

impl TermField {
    /// A text stays a text. Other values are written as JSON.
    pub const fn of<T: Ordered + Value>() -> Self {
        let parse = |text: &str| {
            let value =
                T::deserialize(json!(text)).or_else(|error| serde_json::from_str(text).map_err(|_| error));
            let bytes = value.map_err(|error| error.to_string())?.ordered();
            whole::<T>(&bytes).map(|_| bytes).ok_or_else(|| "it has no order".to_owned())
        };
        Self { parse, kind: TypeId::of::<T> }
    }
}

/// The route's permission covers all keys, so it may name these.
#[derive(serde::Serialize)]
struct WithUnindexed<'a, T> {
    #[serde(flatten)]
    page: &'a crate::call::api::query::IndexPage<T>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    unindexed: &'a [String],
}

/// The route of an index, without its types.
pub struct IndexRoute {
    pub(super) index: Index,
    pub(super) permission: &'static str,
    summary: &'static str,
    fields: &'static [TermField],
    schema: fn(&mut SchemaGenerator) -> serde_json::Value,
    json: fn(FoundRows) -> Result<serde_json::Result<Vec<u8>>, EntityError>,
}

impl IndexRoute {
    /// For terms of the type `T`, which has these fields and this schema.
    pub const fn of<T: Ordered + Value>(
        index: Index,
        permission: &'static str,
        summary: &'static str,
        fields: &'static [TermField],
        schema: fn(&mut SchemaGenerator) -> serde_json::Value,
    ) -> Self {
        Self {
            index,
            permission,
            summary,
            fields,
            schema,
            json: |rows| {
                let page = rows.typed::<T>()?;
                Ok(serde_json::to_vec(&WithUnindexed { page: &page, unindexed: &page.unindexed }))
            },
        }
    }

    fn select(&self, query: &Query, selection: &mut Selection) -> Result<(), Problem> {
        let wrong =
            |name: &str, why: &str| Problem::bad_request("bad-parameter", format!("{name}: {}", quoted(why)));
        let field = |name: &str, at: usize| {
            let why =
                || format!("no field is left, because the terms of this index have {}", self.fields.len());
            self.fields.get(at).ok_or_else(|| wrong(name, &why()))
        };
        let value = |name, at, text| (field(name, at)?.parse)(text).map_err(|why| wrong(name, &why));

        let fixed = query.all("equal");
        for (at, text) in fixed.iter().enumerate() {
            selection.equal(&value("equal", at, text)?);
        }

        let bound = |name| query.get(name).map(|text| value(name, fixed.len(), text)).transpose();
        let start = bound("from")?.map_or(Bound::Unbounded, Bound::Included);
        selection.range(start, bound("below")?.map_or(Bound::Unbounded, Bound::Excluded));

        if let Some(text) = query.get("starts_with") {
            if (field("starts_with", fixed.len())?.kind)() != TypeId::of::<String>() {
                return Err(wrong("starts_with", "the field is no text; use from and below"));
            }
            selection.starts_with(text);
        }
        Ok(())
    }

    pub(super) async fn answer(
        &self,
        mut selection: Selection,
        state: &AppState,
        request: &HttpRequest,
    ) -> Result<HttpResponse, Problem> {
        let single = ["from", "below", "starts_with", "reverse", "limit", "after", TIMEOUT];
        let query = Query::parse_with_lists(request, &single, &["equal"])?;
        self.select(&query, &mut selection)?;

        selection.is_reversed = admin::flag(&query, "reverse")?;
        selection.most =
            query.number("limit", 1, PAGE_ENTRIES_MAX as u64)?.map_or(PAGE_ENTRIES, |it| it as usize);
        selection.cursor = query.get("after").map(str::to_owned);
        let within = query.number(TIMEOUT, 1, TIMEOUT_MS_MAX)?.map(Duration::from_millis);
        selection.within = within.unwrap_or(state.request_timeout.min(WITHIN_MAX));

        success(selection.run().await.and_then(self.json).map_err(admin::of_a_read)?, false, false)
            .map(response)
    }

    pub(super) fn describe(&self, entity: &str, api: &mut Api) {
        let text = || json!({ "type": "string" });
        let texts = json!({ "type": "array", "items": text(), "maxItems": self.fields.len() });
        api.route(&format!("GET /{entity}/{}", self.index.name), self.summary)
            .query("equal", texts, "The values of the first fields of the terms")
            .query("from", text(), "The least value of the next field")
            .query("below", text(), "The next field is less than this")
            .query("starts_with", text(), "The next field is a text with this beginning")
            .query("reverse", json!({ "type": "boolean" }), "The largest term comes first")
            .query("limit", number(1, PAGE_ENTRIES_MAX as u64), "The most entries of a page")
            .query("after", text(), "The `next` of the page before")
            .query(TIMEOUT, number(1, TIMEOUT_MS_MAX), "In milliseconds")
            .answers_with(200, None)
            .edit(|operation, generator| {
                let properties = json!({ "key": text(), "term": (self.schema)(generator) });
                let entry =
                    json!({ "type": "object", "properties": properties, "required": ["key", "term"] });
                let (entries, next) =
                    (json!({ "type": "array", "items": entry }), json!({ "type": ["string", "null"] }));
                let unindexed =
                    json!({ "type": "array", "items": text(), "description": "Keys that may be missing" });
                let mut properties = json!({ "entries": entries, "next": next, "unindexed": unindexed });
                properties["incomplete"] = json!({ "type": "boolean" });
                let page =
                    json!({ "type": "object", "properties": properties, "required": ["entries", "next"] });
                operation["responses"]["200"]["content"] = json!({ "application/json": { "schema": page } });
            });
    }
}
