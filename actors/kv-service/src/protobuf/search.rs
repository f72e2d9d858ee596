//! Searches, and the indexes and schemas of the search module.

use super::options::{given, text};
use super::{Failure, messages};
use crate::search::Search;
use crate::service::Riak;
use bytes::Bytes;
use ringwork_http::front::access::Caller;
use ringwork_http::front::audit;
use ringwork_http::percent::encode;
use ringwork_server::modules::Needed;
use serde_json::json;

/// Checks the permission on an index or a schema, or on all of them.
fn search<'a>(
    riak: &'a Riak,
    caller: &Caller,
    permission: &'static str,
    name: Option<&str>,
) -> Result<&'a dyn Search, Failure> {
    let on = name.map(|name| encode(name.as_bytes()));
    caller.require(|| Needed::new(permission, on.as_deref().as_slice()))?;
    riak.search.as_deref().ok_or_else(|| Failure::invalid("search.enabled is off on this node"))
}

fn optional<'a>(what: &str, field: &'a Option<Bytes>) -> Result<Option<&'a str>, Failure> {
    given(field).map(|bytes| text(what, bytes)).transpose()
}

pub(super) async fn find(
    riak: &Riak,
    caller: &Caller,
    sent: messages::Search,
) -> Result<messages::SearchAnswer, Failure> {
    let index = text("the index", &sent.index)?;
    let search = search(riak, caller, "search.query", Some(index))?;

    let fields = sent.fields.iter().map(|field| text("fl", field)).collect::<Result<Vec<_>, _>>()?.join(",");
    let fields = if fields.is_empty() { "*,score".to_owned() } else { fields };
    let mut parameters = vec![("q", text("the query", &sent.query)?.to_owned()), ("fl", fields)];
    for (name, field) in
        [("sort", &sent.sort), ("fq", &sent.filter), ("df", &sent.default_field), ("q.op", &sent.operator)]
    {
        parameters.extend(optional(name, field)?.map(|value| (name, value.to_owned())));
    }
    parameters.extend(sent.rows.map(|rows| ("rows", rows.to_string())));
    parameters.extend(sent.start.map(|start| ("start", start.to_string())));
    match (given(&sent.presort), given(&sent.sort)) {
        (None | Some(b"score"), _) => {}
        (Some(b"key"), None) => parameters.push(("sort", "_yz_rk asc".to_owned())),
        _ => return Err(Failure::invalid("presort is score, or key without sort")),
    }

    let page = search.select(index, parameters).await?;
    let pair =
        |(name, value): (String, String)| messages::Pair { key: name.into(), value: Some(value.into()) };
    let document = |fields: Vec<_>| messages::Document { fields: fields.into_iter().map(pair).collect() };
    Ok(messages::SearchAnswer {
        documents: page.documents.into_iter().map(document).collect(),
        best_score: page.best_score,
        total: Some(u32::try_from(page.total).unwrap_or(u32::MAX)),
    })
}

pub(super) fn indexes(
    riak: &Riak,
    caller: &Caller,
    sent: messages::Named,
) -> Result<messages::Indexes, Failure> {
    let name = optional("the index", &sent.name)?;
    let found = search(riak, caller, "search.query", name)?.indexes(name);
    if name.is_some() && found.is_empty() {
        return Err(Failure::invalid("notfound"));
    }

    let n_val = Some(riak.app.core.copies() as u32);
    let index = |(name, schema): (String, String)| messages::Index {
        name: name.into(),
        schema: Some(schema.into()),
        n_val,
    };
    Ok(messages::Indexes { indexes: found.into_iter().map(index).collect() })
}

pub(super) async fn put_index(riak: &Riak, caller: &Caller, sent: messages::PutIndex) -> Result<(), Failure> {
    let index = sent.index.unwrap_or_default();
    let (name, schema) = (text("the index", &index.name)?, optional("the schema", &index.schema)?);
    let search = search(riak, caller, "search.admin", Some(name))?;

    let (n_val, timeout_ms) = (index.n_val.map(|n_val| n_val as usize), sent.timeout.map(u64::from));
    search.create_index(name, schema.map(str::to_owned), n_val, timeout_ms).await?;
    let route = format!("/search/index/{}", encode(name.as_bytes()));
    audit::log_as(caller, "PUT", &route, &json!({ "schema": schema }).to_string());
    Ok(())
}

pub(super) async fn delete_index(riak: &Riak, caller: &Caller, sent: messages::Named) -> Result<(), Failure> {
    let name = optional("the index", &sent.name)?.unwrap_or_default();
    search(riak, caller, "search.admin", Some(name))?.delete_index(name).await?;
    audit::log_as(caller, "DELETE", &format!("/search/index/{}", encode(name.as_bytes())), "");
    Ok(())
}

pub(super) fn schema(
    riak: &Riak,
    caller: &Caller,
    sent: messages::Named,
) -> Result<messages::OneSchema, Failure> {
    let name = optional("the schema", &sent.name)?.unwrap_or_default();
    let xml = search(riak, caller, "search.query", Some(name))?.schema_text(name);
    let content = Some(xml.map_err(|_| Failure::invalid("notfound"))?.into());
    Ok(messages::OneSchema { schema: Some(messages::Schema { name: name.to_owned().into(), content }) })
}

pub(super) async fn put_schema(
    riak: &Riak,
    caller: &Caller,
    sent: messages::OneSchema,
) -> Result<(), Failure> {
    let schema = sent.schema.unwrap_or_default();
    let name = text("the schema", &schema.name)?;
    let search = search(riak, caller, "search.admin", Some(name))?;
    search.put_schema(caller, name.to_owned(), given(&schema.content).unwrap_or_default()).await?;
    audit::log_as(caller, "PUT", &format!("/search/schema/{}", encode(name.as_bytes())), "");
    Ok(())
}
