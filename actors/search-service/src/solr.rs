//! Solr's HTTP interface under `/solr/INDEX`, and Riak's `/search/query/INDEX`. This module dispatches requests and
//! formats errors.
//!
//! Requests: `parameters`, `table` (which of them are supported), `asking` (what the searches of a request share).
//! Routes: `select` with `facets`, `shown` and `debug`, `get`, `similar`, `spelling`, `terms`, `update`, `schema`.
//! Answers: `output`, `render`, `javabin`, `flat`.

mod debug;
mod facets;
mod field_list;
pub(super) mod flat;
mod get;
mod javabin;
mod output;
mod parameters;
mod render;
mod request;
mod schema;
mod select;
mod similar;
mod spelling;
mod table;
mod terms;
mod update;

pub(super) use update::ASSUMED_SEPARATOR;
pub use update::read_update;
pub(super) use update::rows::{Dialect, Rows, first_row_bytes, separator_of};
pub(super) use update::xml::declared_encoding;

use super::SearchNode;
use actix_web::http::{Method, header};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use output::{Entries, Output, entries};
use parameters::Parameters;
use render::{Format, PairsAs};
use request::SolrRequest;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_http::front::time_limit::Waited;
use ringwork_http::front::{Problem, input};
use ringwork_search::directory::DirectoryError;
use ringwork_search::request::SearchFailure;
use ringwork_search::value::shown;
use table::Routes;

/// Maximum size of a search's body.
const FORM_BYTES_MAX: usize = 1024 * 1024;
/// An error may quote what the client has sent.
const ERROR_BYTES_MAX: usize = 1000;
const FORM: &str = "application/x-www-form-urlencoded";

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(web::resource("/solr/{rest:.*}").default_service(web::to(answer)));
    config.service(web::resource("/search/query/{index}").default_service(web::to(answer)));
}

/// The error for an invalid request.
fn bad(why: impl Into<String>) -> Problem {
    Problem::bad_request("bad-search", why)
}

/// Converts a failed search to an error response.
pub(super) fn problem(failure: &SearchFailure) -> Problem {
    match failure {
        SearchFailure::Wrong(why) => bad(why.clone()),
        SearchFailure::TooSlow => Problem::search_too_slow(failure.to_string()),
        SearchFailure::Unavailable(why) => Problem::uncovered(why.clone()),
    }
}

pub(super) fn directory_problem(error: &DirectoryError) -> Problem {
    let why = error.to_string();
    match error {
        DirectoryError::UnknownIndex(name) => Problem::not_found(
            "unknown-index",
            format!(
                "{why}; create it with PUT /search/index/{name} or '{PROGRAM} search index create {name}'"
            ),
        ),
        DirectoryError::UnknownSchema(_) => Problem::not_found("unknown-schema", why),
        DirectoryError::SchemaInUse(_) => Problem::conflict("schema-in-use", why),
        DirectoryError::Entry(refusal) if refusal.is_full() => Problem::bad_request(
            "bad-index",
            format!(
                "{why}. All schemas share this room; '{PROGRAM} search schema delete NAME' removes an unused one"
            ),
        ),
        _ => Problem::bad_request("bad-index", why),
    }
}

async fn answer(node: web::Data<SearchNode>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let (begun, mut parameters) = (node.core().clock.moment(), Parameters::default());
    let answered = try_answer(&node, &request, payload, &mut parameters).await;

    let (mut response, status, mut body) = match answered {
        Ok(body) => (HttpResponse::Ok(), 0, body),
        Err(problem) => {
            let (code, detail) = (problem.status(), problem.detail());
            let text = Output::text(&detail[..detail.floor_char_boundary(ERROR_BYTES_MAX)]);
            let error = Output::Map(entries([("msg", text), ("code", Output::Int(code.as_u16().into()))]));

            let (mut response, usual) = (HttpResponse::build(code), problem.response());
            for name in [header::ALLOW, header::RETRY_AFTER, header::WWW_AUTHENTICATE] {
                usual.headers().get(&name).map(|value| response.insert_header((&name, value)));
            }
            (response, code.as_u16().into(), entries([("error", error)]))
        }
    };

    let took_ms = node.core().clock.moment().saturating_sub(begun).as_millis() as u64;
    let mut head = entries([("status", Output::Int(status)), ("QTime", Output::count(took_ms))]);
    if let Some((_, Output::Map(more))) = body.pop_if(|(name, _)| name == HEADER) {
        head.extend(more);
    }
    if !parameters.flag("omitHeader") {
        body.insert(0, (HEADER.to_owned(), Output::Map(head)));
    }
    match Format::of(&parameters).unwrap_or(Format::Json(PairsAs::Flat)).write(&body) {
        Ok(("application/json", bytes)) if is_riak_search_2(&node, &request) => {
            response.content_type("application/json; charset=UTF-8").body(bytes)
        }
        Ok((kind, bytes)) => response.content_type(kind).body(bytes),
        Err(error) => Problem::failed(error.to_string()).response(),
    }
}

/// Riak's client riak-js reads such an answer only with a charset, and one of Riak Search 1 only without.
fn is_riak_search_2(node: &SearchNode, request: &HttpRequest) -> bool {
    let name = request.path().strip_prefix("/search/query/");
    name.and_then(|name| node.cluster.index(name).ok()).is_some_and(|(index, _)| !index.is_immediate)
}

/// A route adds to the header by ending its answer with this entry.
const HEADER: &str = "responseHeader";

/// `parameters` gets what has been read of them, because they also say how to write an error.
async fn try_answer(
    node: &SearchNode,
    request: &HttpRequest,
    payload: Payload,
    parameters: &mut Parameters,
) -> Result<Entries, Problem> {
    *parameters = Parameters::of(request.query_string())?;
    if !node.app.is_ready() {
        return Err(Problem::starting());
    }
    let path = request.path().trim_end_matches('/');
    let (name, action) = match path.strip_prefix("/search/query/") {
        Some(name) => (name, "select"),
        None => path.strip_prefix("/solr/").and_then(|rest| rest.split_once('/')).unwrap_or_default(),
    };

    let is_read = ["select", "query", "get", "mlt", "terms", "spell", "admin/ping"].contains(&action);
    let is_update =
        ["update", "update/json", "update/json/docs", "update/csv", "update/extract"].contains(&action);
    if !is_read && !is_update && action.split('/').next() != Some("schema") {
        let known = "select, get, mlt, terms, spell, update, schema and admin/ping";
        let why = format!("there is no {:?} of an index here; there are {known}", shown(action));
        return Err(Problem::not_found("no-such-route", why));
    }
    if ![Method::GET, Method::HEAD, Method::POST].contains(request.method()) {
        return Err(Problem::method(request.method().as_str(), "GET, HEAD, POST"));
    }
    if is_update {
        return update::answer(node, name, action, request, payload, parameters).await;
    }
    if !is_read {
        return schema::answer(&SolrRequest::new(node, name, parameters)?, action, request, payload).await;
    }

    add_body(node, request, payload, parameters).await?;
    let echoed =
        (parameters.get("echoParams") != Some("none") && action != "get").then(|| echoed(parameters));
    parameters.expand_json()?;
    if handler(parameters, action) == "spell" {
        spelling::add_defaults(parameters);
    }
    table::check(Routes::Reads, parameters)?;
    Format::of(parameters)?;

    let mut body =
        read(&SolrRequest::new(node, name, parameters)?.after(Waited::of(request)), action).await?;
    body.extend(echoed.map(|all| (HEADER.to_owned(), Output::Map(entries([("params", all)])))));
    Ok(body)
}

/// The route that a request is for.
fn handler<'a>(parameters: &'a Parameters, action: &'a str) -> &'a str {
    parameters.get("qt").filter(|_| action == "select").map_or(action, |name| name.trim_start_matches('/'))
}

async fn read(asking: &SolrRequest<'_>, action: &str) -> Result<Entries, Problem> {
    match handler(asking.parameters, action) {
        "get" => get::answer(asking).await,
        "mlt" => similar::answer(asking).await,
        "terms" => terms::answer(asking).await,
        "admin/ping" => Ok(entries([("status", Output::text("OK"))])),
        // Solr 9 answers every `qt` as `select`.
        _ => {
            let has_similar = asking.parameters.flag("mlt");
            let mut found = select::answer(asking, has_similar).await?;
            if has_similar {
                similar::add(asking, &mut found).await?;
            }
            if asking.parameters.flag("terms") {
                found.more.extend(terms::answer(asking).await?);
            }
            if asking.parameters.flag("spellcheck") {
                found.more.extend(spelling::answer(asking, found.page.total).await?);
            }
            Ok(found.into_body())
        }
    }
}

/// The parameters of a search can also come as a form, or as JSON.
async fn add_body(
    node: &SearchNode,
    request: &HttpRequest,
    payload: Payload,
    parameters: &mut Parameters,
) -> Result<(), Problem> {
    let body = input::body(request, payload, FORM_BYTES_MAX, node.app.request_timeout).await?;
    input::uncompressed(request, &body)?;
    let text = std::str::from_utf8(input::without_bom(&body)).map_err(|_| bad("the body is not UTF-8"))?;
    let announced = input::header(request, "content-type")?.unwrap_or_default().to_ascii_lowercase();
    match text.trim() {
        "" => Ok(()),
        json if json.starts_with('{') || announced.contains("json") => {
            parameters.0.push(("json".to_owned(), json.to_owned()));
            Ok(())
        }
        _ if announced.starts_with(FORM) => parameters.add_form(text),
        _ => Err(bad("send the parameters of a search in the URL, as a form, or as JSON")),
    }
}

fn echoed(parameters: &Parameters) -> Output {
    let mut all = std::collections::BTreeMap::<&str, Vec<Output>>::new();
    parameters.0.iter().for_each(|(name, value)| all.entry(name).or_default().push(Output::text(value)));
    let one_or_all =
        |mut values: Vec<Output>| if values.len() == 1 { values.remove(0) } else { Output::List(values) };
    Output::Map(all.into_iter().map(|(name, values)| (name.to_owned(), one_or_all(values))).collect())
}
