//! Riak's routes for managing indexes and schemas (`/search/index`, `/search/schema`), and the route for indexing
//! progress (`/search/status`).

use super::SearchNode;
use super::schema_text::{UPLOAD_BYTES_MAX, compacted, has_includes};
use super::solr::directory_problem;
use super::sources::{AddedDocuments, MESSAGES_INDEX, Source};
use crate::{SearchFuture, searching};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::future::join_all;
use input::Query;
use ringwork_cluster::cluster::administration::AdministrationRefusal;
use ringwork_cluster::context::metadata::{catch_up, change};
use ringwork_cluster::request::is_supported;
use ringwork_core::cluster::metadata::{At, Metadata};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::features::LARGE_SCHEMAS;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::replication::directory::Directory;
use ringwork_http::front::access::Caller;
use ringwork_http::front::changes::{answer, optional};
use ringwork_http::front::{Problem, input, only_get};
use ringwork_http::percent;
use ringwork_kv::directory::search_indexes;
use ringwork_platform::locks::locked;
use ringwork_search::directory::{self, DirectoryError, IndexEntry};
use ringwork_search::items::key;
use ringwork_search::limits::SCHEMA_BYTES_MAX;
use ringwork_search::request::IndexStatus;
use ringwork_search::schema::{DEFAULT_NAME, Kind, Schema, SchemaError};
use ringwork_server::modules::Needed;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const EXAMPLE: &str = r#"{"schema": "books"}, or {} for the default schema"#;
/// How long a request waits for all nodes, as in Riak.
const READY_WITHIN_MS: u64 = 45_000;

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct IndexBody {
    schema: Option<String>,
    n_val: Option<usize>,
    timeout: Option<u64>,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get("/search/index", web::get().to(list)))
        .service(only_get("/search/status", web::get().to(status)))
        .service(
            web::resource("/search/index/{name}")
                .route(web::get().to(show))
                .route(web::put().to(create))
                .route(web::delete().to(delete))
                .default_service(web::to(other_method)),
        )
        .service(only_get("/search/schema", web::get().to(list_schemas)))
        .service(
            web::resource("/search/schema/{name}")
                .route(web::get().to(show_schema))
                .route(web::put().to(put_schema))
                .route(web::delete().to(delete_schema))
                .default_service(web::to(other_method)),
        );
}

async fn other_method(request: HttpRequest) -> HttpResponse {
    Problem::method(request.method().as_str(), "GET, HEAD, PUT, DELETE").response()
}

fn name_of(request: &HttpRequest) -> Result<String, Problem> {
    input::path_segment(request, 2, "name")
}

fn shown(search: &SearchNode, name: &str, entry: &IndexEntry) -> Value {
    json!({ "name": name, "n_val": search.core().copies(), "schema": entry.schema })
}

async fn list(search: web::Data<SearchNode>) -> HttpResponse {
    let all = directory::indexes(&search.core().metadata.current());
    HttpResponse::Ok().json(all.iter().map(|(name, entry)| shown(&search, name, entry)).collect::<Vec<_>>())
}

async fn show(search: web::Data<SearchNode>, request: HttpRequest) -> HttpResponse {
    answer(name_of(&request).and_then(|name| {
        let entry = directory::index(&search.core().metadata.current(), &name);
        entry.map(|entry| shown(&search, &name, &entry)).map_err(|error| directory_problem(&error))
    }))
}

/// Applies `make` to the metadata and returns its result.
pub(super) async fn changed<T: Send + 'static>(
    search: &SearchNode,
    make: impl FnOnce(&mut Metadata, At) -> Result<T, DirectoryError> + Send + 'static,
) -> Result<T, Problem> {
    let outcome = Arc::new(Mutex::new(None));
    let outcome_slot = outcome.clone();
    let done = change(search.core(), move |metadata, at| {
        let made = make(metadata, at);
        let refused =
            made.as_ref().err().map(|error| AdministrationRefusal::new("bad-index", error.to_string()));
        *locked(&outcome_slot) = Some(made);
        refused.map_or(Ok(()), Err)
    });
    let done = done.await;
    match (locked(&outcome).take(), done) {
        (Some(Err(error)), _) => Err(directory_problem(&error)),
        (_, Err(refusal)) => Err(Problem::administration(refusal)),
        (Some(Ok(made)), Ok(_)) => Ok(made),
        (None, Ok(_)) => Err(Problem::starting()),
    }
}

/// Nodes of earlier releases cannot read a schema that is stored compressed.
#[derive(Clone, Copy)]
pub(super) struct SchemaRoom {
    can_compress: bool,
}

impl SchemaRoom {
    pub(super) async fn of(search: &SearchNode) -> Self {
        let deadline = search.core().clock.moment() + search.app.request_timeout;
        Self { can_compress: is_supported(search.core(), LARGE_SCHEMAS, deadline).await }
    }

    pub(super) fn check(self, text: &str) -> Result<(), SchemaError> {
        if self.can_compress || text.len() <= SCHEMA_BYTES_MAX {
            return Ok(());
        }
        let bytes = text.len();
        Err(SchemaError(format!(
            "the schema has {bytes} bytes, and more than {SCHEMA_BYTES_MAX} need all nodes to be upgraded"
        )))
    }
}

/// Refuses a schema with which the index of chat could not find or delete messages.
pub(super) fn check_chat(metadata: &Metadata) -> Result<(), DirectoryError> {
    let Ok(entry) = directory::index(metadata, MESSAGES_INDEX) else { return Ok(()) };
    let schema = Schema::from_xml(&directory::schema_text(metadata, &entry.schema)?)?;
    let is_usable = |name: &&str| {
        schema
            .definition(name)
            .is_some_and(|field| field.is_indexed && !matches!(field.kind, Kind::Unsupported(_)))
    };
    match ["id", "user_s"].into_iter().find(|name| !is_usable(name)) {
        Some(name) => {
            Err(SchemaError(format!("the schema of the index {MESSAGES_INDEX} needs the field {name}"))
                .into())
        }
        None => Ok(()),
    }
}

fn stored_schema(metadata: &Metadata, name: &str) -> Option<Schema> {
    Schema::from_xml(&directory::schema_text(metadata, name).ok()?).ok()
}

/// Refuses to replace the schema that the Schema API has made for an index by one that lacks its fields.
fn check_added_fields(metadata: &Metadata, index: &str, present: &str, wanted: &str) -> Result<(), Problem> {
    let own = stored_schema(metadata, present).filter(|_| present == managed_name(index));
    let Some((own, wanted)) = own.zip(Schema::from_xml(wanted).ok()) else { return Ok(()) };

    let Some((field, _)) = own.fields().find(|(name, _)| !wanted.names(name)) else { return Ok(()) };
    let why = format!(
        "the index exists, and that schema lacks its field {field:?}. To drop the field, store that schema under the \
         name {present}"
    );
    Err(Problem::conflict("index-in-use", why))
}

/// The name of the schema that an index gets for itself when its fields are changed.
pub(super) fn managed_name(index: &str) -> String {
    format!("{index}.managed")
}

impl SearchNode {
    /// Added documents are stored under their ids. With another key, they could be neither replaced nor deleted.
    async fn check_unique_key(
        &self,
        metadata: &Metadata,
        indexes: &[String],
        present: &str,
        wanted: &str,
    ) -> Result<(), Problem> {
        let schemas = stored_schema(metadata, present).zip(Schema::from_xml(wanted).ok());
        let Some((present, _)) = schemas.filter(|(one, other)| one.unique_key != other.unique_key) else {
            return Ok(());
        };
        if indexes.is_empty() {
            return Ok(());
        }

        // An index counts only what it has committed, and it counts nothing while it is rebuilt.
        let within = self.app.request_timeout;
        join_all(indexes.iter().map(|index| self.cluster.wait_ready(index, within))).await;
        searching::refresh(self.core(), within).await;

        for (node, status) in self.cluster.status(within).await {
            let cannot_tell = |why: &str| {
                let node = self.core().name_of(node);
                Problem::uncovered(format!(
                    "another uniqueKey needs an empty index, and {node} cannot tell: {why}"
                ))
            };
            let status = status.map_err(|why| cannot_tell(&why))?;
            let is_added = |of: &&IndexStatus| of.source == <AddedDocuments as Source>::Vnode::SERVICE;

            for added in status.iter().filter(is_added).filter(|of| indexes.contains(&of.index)) {
                if added.documents > 0 {
                    let why = format!(
                        "the documents of the index {} are identified by {:?}. For another uniqueKey, delete them \
                         first, or load them into a new index",
                        added.index, present.unique_key
                    );
                    return Err(Problem::conflict("index-in-use", why));
                }
                if added.partitions_ready < added.partitions {
                    return Err(cannot_tell("it is still building the index"));
                }
            }
        }
        Ok(())
    }
}

/// What these routes share with Riak's protocol buffers. The caller checks the permission on the name.
impl SearchNode {
    /// The indexes, or the one with this name, each with its schema.
    pub fn indexes(&self, name: Option<&str>) -> Vec<(String, String)> {
        let all = directory::indexes(&self.core().metadata.current()).into_iter();
        all.filter(|(of, _)| name.is_none_or(|name| name == of))
            .map(|(name, entry)| (name, entry.schema))
            .collect()
    }

    /// Returns whether the index has become ready on all nodes in time.
    pub fn create_index<'a>(
        &'a self,
        name: &'a str,
        schema: Option<String>,
        n_val: Option<usize>,
        timeout_ms: Option<u64>,
    ) -> SearchFuture<'a, bool> {
        Box::pin(async move {
            let replicas = self.core().copies();
            if let Some(other) = n_val.filter(|n_val| *n_val != replicas) {
                let why = format!(
                    "n_val={other}: documents of this cluster have {replicas} replicas; leave n_val out"
                );
                return Err(Problem::bad_request("bad-index", why));
            }

            catch_up(self.core()).await;
            let metadata = self.core().metadata.current();
            let present = directory::index(&metadata, name).ok().map(|entry| entry.schema);
            if let Some((present, wanted)) =
                present.as_ref().zip(schema.as_ref()).filter(|(one, other)| one != other)
            {
                let text =
                    directory::schema_text(&metadata, wanted).map_err(|error| directory_problem(&error))?;
                check_added_fields(&metadata, name, present, &text)?;
                self.check_unique_key(&metadata, &[name.to_owned()], present, &text).await?;
            }

            let of = name.to_owned();
            changed(self, move |metadata, at| {
                // Applications create their indexes at each start, which must not take a schema away.
                let schema = schema.or_else(|| Some(directory::index(metadata, &of).ok()?.schema));
                directory::create_index(metadata, &of, schema.as_deref().unwrap_or(DEFAULT_NAME), at)?;
                check_chat(metadata)
            })
            .await?;
            let within = Duration::from_millis(timeout_ms.unwrap_or(READY_WITHIN_MS).min(READY_WITHIN_MS));
            Ok(self.cluster.wait_ready(name, within).await)
        })
    }

    pub fn delete_index<'a>(&'a self, name: &'a str) -> SearchFuture<'a, ()> {
        Box::pin(async move {
            catch_up(self.core()).await;
            let buckets = search_indexes(&self.core().metadata.current(), self.core().quorum);
            if let Some(buckets) = buckets.get(name) {
                let buckets = buckets.trim_end().replace('\n', ", ");
                let why = format!("{buckets} has this index; set its search_index to _dont_index_ first");
                return Err(Problem::conflict("index-in-use", why));
            }

            let of = name.to_owned();
            changed(self, move |metadata, at| match directory::delete_index(metadata, &of)? {
                // The source may still use the documents, and a later link to it would carry their deletion there.
                Some(_) if Directory::of(metadata).is_standby("search") => Ok(()),
                Some(entry) => directory::note_deleted(metadata, &key(&of, entry.incarnation, ""), at),
                None => Ok(()),
            })
            .await
        })
    }

    pub fn schema_text(&self, name: &str) -> Result<String, Problem> {
        directory::schema_text(&self.core().metadata.current(), name)
            .map_err(|error| directory_problem(&error))
    }

    /// Returns notes on what the schema has that is not supported.
    pub fn put_schema<'a>(
        &'a self,
        caller: &'a Caller,
        name: String,
        xml: &'a [u8],
    ) -> SearchFuture<'a, Vec<String>> {
        Box::pin(async move {
            if xml.len() > UPLOAD_BYTES_MAX {
                return Err(Problem::too_large(format!("a schema has at most {UPLOAD_BYTES_MAX} bytes")));
            }
            let text = String::from_utf8(xml.to_vec())
                .map_err(|_| Problem::bad_request("bad-index", "the schema is not UTF-8"))?;
            if has_includes(&text) {
                let why = format!(
                    "the schema includes other files; store it with '{PROGRAM} search schema put', which reads them"
                );
                return Err(Problem::bad_request("bad-index", why));
            }
            let text = compacted(text);
            let notes = Schema::from_xml(&text).map(|schema| schema.notes().to_vec()).unwrap_or_default();

            // Indexes can share a schema, and a grant on one of them must not change the others.
            catch_up(self.core()).await;
            let users = self.indexes(None).into_iter().filter(|(_, schema)| *schema == name);
            let users = Vec::from_iter(users.map(|(index, _)| index));
            for index in &users {
                caller.require(|| Needed::new("search.admin", &[&percent::encode(index.as_bytes())]))?;
            }

            self.check_unique_key(&self.core().metadata.current(), &users, &name, &text).await?;
            let room = SchemaRoom::of(self).await;
            changed(self, move |metadata, at| {
                room.check(&text)?;
                directory::put_schema(metadata, &name, &text, at).and_then(|()| check_chat(metadata))
            })
            .await
            .map(|()| notes)
        })
    }
}

/// Some of Riak's clients always parse the content type.
fn no_content() -> HttpResponse {
    HttpResponse::NoContent().content_type("text/plain").finish()
}

async fn create(search: web::Data<SearchNode>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let created = async {
        let name = name_of(&request)?;
        let IndexBody { schema, n_val, timeout } = optional(&search.app, &request, payload, EXAMPLE).await?;
        search.create_index(&name, schema, n_val, timeout).await
    };
    match created.await {
        Ok(true) => no_content(),
        // The index exists, but is not ready on all nodes yet.
        Ok(false) => HttpResponse::Accepted().finish(),
        Err(problem) => problem.response(),
    }
}

async fn delete(search: web::Data<SearchNode>, request: HttpRequest) -> HttpResponse {
    let deleted = async {
        input::same_origin(&request)?;
        search.delete_index(&name_of(&request)?).await
    };
    deleted.await.map_or_else(|problem| problem.response(), |()| no_content())
}

async fn list_schemas(search: web::Data<SearchNode>) -> HttpResponse {
    HttpResponse::Ok().json(directory::schemas(&search.core().metadata.current()))
}

async fn show_schema(search: web::Data<SearchNode>, request: HttpRequest) -> HttpResponse {
    match name_of(&request).and_then(|name| search.schema_text(&name)) {
        Ok(text) => HttpResponse::Ok().content_type("application/xml").body(text),
        Err(problem) => problem.response(),
    }
}

async fn put_schema(search: web::Data<SearchNode>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let stored = async {
        input::same_origin(&request)?;
        let name = name_of(&request)?;
        let body = input::body(&request, payload, UPLOAD_BYTES_MAX, search.app.request_timeout).await?;
        input::uncompressed(&request, &body)?;
        search.put_schema(&Caller::of(&search.app, &request), name, &body).await
    };

    // Riak's clients expect no body.
    match stored.await {
        Ok(notes) if request.query_string() == "report=true" => {
            HttpResponse::Ok().json(json!({ "notes": notes }))
        }
        Ok(_) => no_content(),
        Err(problem) => problem.response(),
    }
}

async fn delete_schema(search: web::Data<SearchNode>, request: HttpRequest) -> HttpResponse {
    let deleted = async {
        input::same_origin(&request)?;
        let name = name_of(&request)?;
        changed(&search, move |metadata, _| directory::delete_schema(metadata, &name)).await
    };
    deleted.await.map_or_else(|problem| problem.response(), |_| no_content())
}

async fn status(search: web::Data<SearchNode>, request: HttpRequest) -> HttpResponse {
    if let Err(problem) = Query::parse_only(&request, &[]) {
        return problem.response();
    }
    let all = search.cluster.status(search.app.request_timeout).await;
    let mut all: Vec<_> =
        all.into_iter().map(|(node, status)| (search.core().name_of(node), status)).collect();
    all.sort_by(|one, other| one.0.cmp(&other.0));
    let nodes = all.into_iter().map(|(name, status)| match status {
        Ok(indexes) => {
            let index = |of: IndexStatus| {
                json!({
                    "name": of.index, "of": of.source, "documents": of.documents, "bytes": of.bytes,
                    "partitions": of.partitions, "partitions_ready": of.partitions_ready,
                })
            };
            json!({ "node": *name, "indexes": indexes.into_iter().map(index).collect::<Vec<_>>() })
        }
        Err(why) => json!({ "node": *name, "error": why }),
    });
    HttpResponse::Ok().json(json!({ "nodes": nodes.collect::<Vec<_>>() }))
}
