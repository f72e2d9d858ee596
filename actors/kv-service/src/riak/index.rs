//! Queries of secondary indexes: `/buckets/B/index/NAME/TERM`, and `…/FIRST/LAST`.

use super::Riak;
use super::fault::Fault;
use super::path::Bucket;
use super::query::Parameters;
use super::stream::{self, Pieces, Whole};
use crate::service::{LIST_WITHIN, LIST_WITHIN_MAX, has_own_terms};
use crate::store::{Matches, Paging};
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_kv::index::{IndexMatch, IndexQuery};
use serde_json::json;

/// A running query.
struct Found {
    matches: Matches,
    has_terms: bool,
    is_ended: bool,
}

impl Found {
    fn field(&self) -> &'static str {
        if self.has_terms { "results" } else { "keys" }
    }

    /// The next entries as JSON, or `None` at the end. Bytes that are not UTF-8 become U+FFFD.
    async fn entries(&mut self) -> Result<Option<Vec<String>>, Fault> {
        let found = self.matches.next().await.map_err(|failure| Fault::of_listing(&failure))?;
        let text = |bytes: &[u8]| json!(String::from_utf8_lossy(bytes)).to_string();
        let shown = |entry: &IndexMatch| match self.has_terms {
            true => format!("{{{}:{}}}", text(&entry.term.text()), text(&entry.key)),
            false => text(&entry.key),
        };
        Ok(found.map(|entries| entries.iter().map(shown).collect()))
    }
}

impl Pieces for Found {
    async fn next(&mut self) -> Result<Option<String>, Fault> {
        if self.is_ended {
            return Ok(None);
        }
        if let Some(entries) = self.entries().await? {
            return Ok(Some(format!("{{\"{}\":[{}]}}", self.field(), entries.join(","))));
        }
        self.is_ended = true;
        Ok(self
            .matches
            .continuation()
            .map(|continuation| json!({ "continuation": continuation }).to_string()))
    }
}

fn paging(parameters: &Parameters) -> Result<Paging, Fault> {
    let results_max = parameters.get("max_results").filter(|text| *text != "all").map(str::parse).transpose();
    Ok(Paging {
        results_max: results_max.map_err(|_| Fault::bad_request("max_results must be a positive integer"))?,
        continuation: parameters.get("continuation").filter(|text| !text.is_empty()).map(str::to_owned),
    })
}

pub(super) async fn query(
    riak: &web::Data<Riak>,
    request: &HttpRequest,
    bucket: &Bucket,
    index: &str,
    terms: &[Vec<u8>],
) -> Result<HttpResponse, Fault> {
    // A path that ends after the name asks for the empty term.
    let parameters = Parameters::of(request)?;
    let [first, last] = [terms.first(), terms.last()].map(|term| term.map_or(&[][..], Vec::as_slice));
    let query = IndexQuery::range(&bucket.bucket_type, &bucket.name, index, first, last)?;
    let query = parameters.get("term_regex").into_iter().try_fold(query, IndexQuery::matching)?;

    // `ringwork kv query` ends its path with a slash, and its released versions read only terms with keys.
    let knows_terms = has_own_terms(index) || request.path().ends_with('/');

    // The entries are always sorted. As in Riak, an exact query returns no terms, and 0 is no limit for the time.
    parameters.is("pagination_sort")?;
    let (has_terms, is_streamed) =
        (parameters.is("return_terms")? && terms.len() == 2 && knows_terms, parameters.is("stream")?);
    let within = match parameters.get("timeout") {
        Some("0" | "infinity") => LIST_WITHIN_MAX,
        _ => parameters.timeout(LIST_WITHIN, LIST_WITHIN_MAX)?,
    };

    let mut found = Found {
        matches: riak.store.query(query, &paging(&parameters)?, within)?,
        has_terms,
        is_ended: false,
    };
    if is_streamed {
        return Ok(stream::start(riak, found));
    }

    let mut list = Whole::new(riak, "stream=true or max_results")?;
    while let Some(entries) = found.entries().await? {
        list.extend(entries)?;
    }
    let more = found.matches.continuation().map(|text| format!(",\"continuation\":{}", json!(text)));
    stream::answer(
        riak,
        format!("{{\"{}\":[{}]{}}}", found.field(), list.into_text(), more.unwrap_or_default()),
    )
}
