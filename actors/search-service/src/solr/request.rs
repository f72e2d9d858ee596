//! One request to an index: what all of its searches share, and how its parameters reach the query parser.

use super::{Parameters, bad, directory_problem, problem};
use crate::SearchNode;
use crate::directory::Index;
use ringwork_http::front::Problem;
use ringwork_http::front::time_limit::Waited;
use ringwork_platform::time::Moment;
use ringwork_search::query::local::{Local, references};
use ringwork_search::request::{Details, Found, Search};
use ringwork_search::schema::{Field, Schema};
use ringwork_search::value::{Zone, shown};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

/// The parameters that parsers read from the request.
const FOR_PARSERS: [&str; 13] =
    ["qf", "mm", "tie", "qs", "pf", "ps", "pf2", "ps2", "pf3", "ps3", "bq", "q.alt", "lowercaseOperators"];
/// The size of all queries of a request, with the parameters that they refer to.
const QUERIES_BYTES_MAX: usize = 4 * 1024 * 1024;
const REFERENCES_MAX: usize = 128;

pub(super) struct SolrRequest<'a> {
    pub(super) node: &'a SearchNode,
    pub(super) name: &'a str,
    pub(super) index: Arc<Index>,
    pub(super) schema: Arc<Schema>,
    pub(super) parameters: &'a Parameters,
    pub(super) now_ms: u64,
    pub(super) zone: Zone,
    pub(super) within: Duration,
    ends: Moment,
    needs_all: Option<bool>,
    queries_bytes: Cell<usize>,
}

/// A query, a filter or a facet, with the local parameters that say what it is for.
pub(super) struct Labelled {
    pub(super) local: Local,
    pub(super) rest: String,
    pub(super) key: Option<String>,
    pub(super) tags: Vec<String>,
    /// The tags of the filters that do not count for it.
    pub(super) excluded: Vec<String>,
}

impl<'a> SolrRequest<'a> {
    pub(super) fn new(
        node: &'a SearchNode,
        name: &'a str,
        parameters: &'a Parameters,
    ) -> Result<Self, Problem> {
        let (index, schema) = node.cluster.index(name).map_err(|error| directory_problem(&error))?;
        let needs_all = match parameters.get("q.op").map(str::to_ascii_lowercase).as_deref() {
            None => None,
            Some(operator @ ("and" | "or")) => Some(operator == "and"),
            Some(other) => return Err(bad(format!("q.op={:?} is neither AND nor OR", shown(other)))),
        };

        let (clock, most) = (&node.core().clock, node.app.request_timeout);
        let asked_ms = parameters.number("timeAllowed", 0)?.max(parameters.number("timeout", 0)?);
        let within = u64::try_from(asked_ms)
            .ok()
            .filter(|ms| *ms > 0)
            .map_or(most, |ms| Duration::from_millis(ms).min(most));
        Ok(Self {
            now_ms: parameters.count("NOW", clock.wall_ms() as usize)? as u64,
            zone: parameters.get("TZ").map_or(Ok(Zone::default()), Zone::named).map_err(bad)?,
            ends: clock.moment() + within,
            queries_bytes: Cell::new(0),
            node,
            name,
            index,
            schema,
            parameters,
            within,
            needs_all,
        })
    }

    /// Takes the wait for admission off the time limit.
    pub(super) fn after(self, waited: Waited) -> Self {
        let within = waited.left_of(self.within);
        Self { within, ends: self.node.core().clock.moment() + within, ..self }
    }

    /// The same request with other parameters.
    pub(super) fn with<'b>(&'b self, parameters: &'b Parameters) -> Result<SolrRequest<'b>, Problem> {
        Ok(SolrRequest {
            ends: self.ends,
            now_ms: self.now_ms,
            ..SolrRequest::new(self.node, self.name, parameters)?
        })
    }

    pub(super) fn field(&self, name: &str) -> Result<&Field, Problem> {
        self.schema.field(name).ok_or_else(|| bad(format!("undefined field {:?}", shown(name))))
    }

    /// Takes the labels off a text.
    pub(super) fn labelled(&self, text: &str) -> Result<Labelled, Problem> {
        let (local, rest) = Local::split(text).map_err(bad)?;
        self.spend(references(text).filter_map(|name| self.parameters.get(name)).map(str::len).sum())?;
        let mut local = local.resolved(|name| self.parameters.get(name).map(str::to_owned));

        let list =
            |text: Option<String>| text.iter().flat_map(|text| text.split(',')).map(str::to_owned).collect();
        let (key, tags, excluded) = (local.take("key"), list(local.take("tag")), list(local.take("ex")));
        Ok(Labelled { rest: local.take("v").unwrap_or_else(|| rest.to_owned()), local, key, tags, excluded })
    }

    /// The text of a query with the parameters that its parser needs.
    pub(super) fn query(&self, text: &str, parser: Option<&str>) -> Result<String, Problem> {
        let (parser, mut local) =
            (parser.filter(|parser| !["", "lucene"].contains(parser)), Local::default());
        let has_parser = parser.is_some() || text.contains("{!");
        for name in ["TZ", "sow"].iter().chain(FOR_PARSERS.iter().filter(|_| has_parser)) {
            self.parameters.all(name).for_each(|value| local.push(name, value));
        }

        // What is referred to can refer to more.
        let texts = [text].into_iter().chain(self.parameters.all("bq")).chain(self.parameters.get("q.alt"));
        let (mut waiting, mut known) = (Vec::from_iter(texts.filter(|_| has_parser)), Vec::new());
        while let Some(text) = waiting.pop() {
            for (name, value) in references(text).filter_map(|name| Some((name, self.parameters.get(name)?)))
            {
                if known.len() < REFERENCES_MAX && !known.contains(&name) {
                    local.push(&format!("${name}"), value);
                    known.push(name);
                    waiting.push(value);
                }
            }
        }
        if known.len() == REFERENCES_MAX {
            return Err(bad(format!("a query refers to {REFERENCES_MAX} parameters or more")));
        }

        parser.into_iter().for_each(|parser| local.push("defType", parser));
        if local != Local::default() {
            local.push("type", "query");
        }
        let query = local.before(text);
        self.spend(query.len()).map(|()| query)
    }

    fn spend(&self, bytes: usize) -> Result<(), Problem> {
        self.queries_bytes.set(self.queries_bytes.get() + bytes);
        match self.queries_bytes.get() {
            0..=QUERIES_BYTES_MAX => Ok(()),
            _ => Err(bad(format!(
                "with their parameters, the queries have more than {QUERIES_BYTES_MAX} bytes"
            ))),
        }
    }

    /// A search that only counts.
    pub(super) fn search(&self, query: String) -> Search {
        Search {
            index: self.name.to_owned(),
            query,
            default_field: self.parameters.get("df").filter(|name| !name.is_empty()).map(str::to_owned),
            needs_all: self.needs_all,
            now_ms: self.now_ms,
            within_ms: self.within.as_millis() as u64,
            ..Search::default()
        }
    }

    /// Runs a search in the time that is left.
    pub(super) async fn find(&self, search: Search, details: Details) -> Result<Found, Problem> {
        let within_ms = self.ends.saturating_sub(self.node.core().clock.moment()).as_millis() as u64;
        let for_cursor = self.parameters.get("cursorMark").map(|_| self.node.cluster.needing_all_buckets());
        let searcher = for_cursor.as_ref().unwrap_or(&self.node.cluster);
        searcher.find_with(Search { within_ms, ..search }, details).await.map_err(|failure| problem(&failure))
    }
}

impl Labelled {
    /// The query without its labels.
    pub(super) fn text(&self) -> String {
        self.local.before(&self.rest)
    }
}
