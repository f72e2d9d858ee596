//! Solr's HTTP interface: `/solr/INDEX/select`, `update` and `admin/ping`, and Riak's `/search/query/INDEX`. This
//! module dispatches requests and formats errors. `select` handles searches, `similar` finds similar documents, `terms`
//! counts words, `update` parses changes, and `render` writes responses.

mod facets;
mod render;
mod select;
mod similar;
mod terms;
mod update;

use super::SearchNode;
use actix_web::http::{Method, StatusCode};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_node::front::{Problem, input};
use ringwork_search::directory::DirectoryError;
use ringwork_search::request::{Hit, SearchFailure};
use serde_json::{Map, Value, json};
use std::time::Duration;

/// Maximum size of a search's form body.
const FORM_BYTES_MAX: usize = 1024 * 1024;

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(web::resource("/solr/{rest:.*}").default_service(web::to(answer)));
    config.service(web::resource("/search/query/{index}").default_service(web::to(answer)));
}

/// Parameters of a request, from its query and its form.
pub(super) struct Parameters(pub(super) Vec<(String, String)>);

impl Parameters {
    /// The last value of a parameter.
    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().rev().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// All values of a parameter.
    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// A copy in which `others` replace the parameters of the same names.
    fn with(&self, others: &[(&str, String)]) -> Self {
        let is_own = |(name, _): &&(String, String)| !others.iter().any(|(other, _)| other == name);
        let own = self.0.iter().filter(is_own).cloned();
        Self(own.chain(others.iter().map(|(name, value)| ((*name).to_owned(), value.clone()))).collect())
    }

    fn flag(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|value| matches!(value.to_ascii_lowercase().as_str(), "true" | "on" | "yes" | "1"))
    }

    /// A number that is not negative.
    fn count(&self, name: &str, otherwise: usize) -> Result<usize, Problem> {
        let number = self.number(name, i64::try_from(otherwise).unwrap_or(i64::MAX))?;
        usize::try_from(number).map_err(|_| bad(format!("{name}={number} is below 0")))
    }

    fn number(&self, name: &str, otherwise: i64) -> Result<i64, Problem> {
        let Some(text) = self.get(name).filter(|text| !text.is_empty()) else { return Ok(otherwise) };
        text.trim().parse().map_err(|_| bad(format!("{name}={text:?} is not a whole number")))
    }

    fn wants_xml(&self) -> bool {
        self.get("wt").is_some_and(|format| format == "xml")
    }

    /// Splits all values of a parameter at commas and spaces.
    fn names(&self, name: &str) -> Vec<String> {
        let words = self.all(name).flat_map(|value| value.split([',', ' ']));
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
    }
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
                "{why}; create it with PUT /search/index/{name} or 'ringwork search index create {name}'"
            ),
        ),
        DirectoryError::UnknownSchema(_) => Problem::not_found("unknown-schema", why),
        DirectoryError::SchemaInUse(_) => Problem::conflict("schema-in-use", why),
        _ => Problem::bad_request("bad-index", why),
    }
}

/// An answer, before it is written as JSON or XML.
#[derive(Default)]
pub(super) struct Answered {
    body: Map<String, Value>,
    as_xml: bool,
    /// The documents of a search.
    hits: Vec<Hit>,
}

async fn answer(search: web::Data<SearchNode>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let begun = search.core().clock.moment();
    let wants_xml = input::pairs(request.query_string())
        .is_ok_and(|pairs| pairs.iter().any(|(name, value)| name == "wt" && value == "xml"));
    let answered = try_answer(&search, &request, payload).await;
    let took_ms = search.core().clock.moment().saturating_sub(begun).as_millis() as u64;
    let (status, answered) = match answered {
        Ok(answered) => (StatusCode::OK, answered),
        Err(problem) => {
            let code = problem.status();
            let error = json!({ "msg": problem.detail(), "code": code.as_u16() });
            let body = Map::from_iter([("error".to_owned(), error)]);
            (code, Answered { body, as_xml: wants_xml, ..Answered::default() })
        }
    };
    let code = if status.is_success() { 0 } else { status.as_u16() };
    let header = json!({ "status": code, "QTime": took_ms });
    render::response(status, header, answered)
}

async fn try_answer(
    search: &web::Data<SearchNode>,
    request: &HttpRequest,
    payload: Payload,
) -> Result<Answered, Problem> {
    if !search.app.is_ready() {
        return Err(Problem::starting());
    }
    let path = request.path().trim_end_matches('/');
    let (name, action) = match path.strip_prefix("/search/query/") {
        Some(name) => (name, "select"),
        None => path.strip_prefix("/solr/").and_then(|rest| rest.split_once('/')).unwrap_or_default(),
    };
    let method = request.method();
    let only = |allowed: &[Method], said| {
        if allowed.contains(method) { Ok(()) } else { Err(Problem::method(method.as_str(), said)) }
    };
    match action {
        "select" | "query" => {
            only(&[Method::GET, Method::HEAD, Method::POST], "GET, HEAD, POST")?;
            let parameters = parameters(search, request, payload).await?;
            let found = select::answer(search, name, &parameters).await?;
            if parameters.flag("mlt") {
                return similar::add(search, name, &parameters, found).await;
            }
            Ok(found)
        }
        "mlt" => {
            only(&[Method::GET, Method::HEAD, Method::POST], "GET, HEAD, POST")?;
            similar::answer(search, name, &parameters(search, request, payload).await?).await
        }
        "terms" => {
            only(&[Method::GET, Method::HEAD, Method::POST], "GET, HEAD, POST")?;
            terms::answer(search, name, &parameters(search, request, payload).await?).await
        }
        "update" | "update/json" | "update/json/docs" => {
            only(&[Method::POST], "POST")?;
            input::same_origin(request)?;
            let parameters = Parameters(input::pairs(request.query_string()).map_err(query_problem)?);
            let within = timeout(search, &parameters)?;
            update::answer(search, name, &parameters, request, payload, within).await
        }
        "admin/ping" => {
            only(&[Method::GET, Method::HEAD, Method::POST], "GET, HEAD, POST")?;
            search.cluster.index(name).map_err(|error| directory_problem(&error))?;
            let body = Map::from_iter([("status".to_owned(), json!("OK"))]);
            Ok(Answered { body, ..Answered::default() })
        }
        _ => {
            let why = format!(
                "there is no {action:?} of an index here; there are select, mlt, terms, update and admin/ping"
            );
            Err(Problem::not_found("no-such-route", why))
        }
    }
}

fn query_problem(why: String) -> Problem {
    Problem::bad_request("bad-query", format!("a query parameter {why}"))
}

/// The parameters of a search, which can also come as a form.
async fn parameters(
    search: &SearchNode,
    request: &HttpRequest,
    payload: Payload,
) -> Result<Parameters, Problem> {
    let mut all = input::pairs(request.query_string()).map_err(query_problem)?;
    if request.method() == Method::POST {
        let body = input::body(request, payload, FORM_BYTES_MAX, search.app.request_timeout).await?;
        let announced = input::header(request, "content-type")?.unwrap_or_default();
        if !body.is_empty() && !announced.starts_with("application/x-www-form-urlencoded") {
            return Err(bad("send the parameters of a search in the URL, or as a form"));
        }
        let form = std::str::from_utf8(&body).map_err(|_| bad("the form is not UTF-8"))?;
        all.extend(input::pairs(form).map_err(query_problem)?);
    }
    Ok(Parameters(all))
}

fn timeout(search: &SearchNode, parameters: &Parameters) -> Result<Duration, Problem> {
    let most = search.app.request_timeout;
    let asked = parameters.number("timeAllowed", 0)?.max(parameters.number("timeout", 0)?);
    Ok(u64::try_from(asked).ok().filter(|ms| *ms > 0).map_or(most, |ms| Duration::from_millis(ms).min(most)))
}
