//! A search with Solr's parameters whose documents are flat lists of texts: for Riak's protocol buffers, and for the
//! inputs of MapReduce.

use super::output::{Entries, Output};
use super::request::SolrRequest;
use super::{Parameters, select};
use crate::SearchFuture;
use crate::SearchNode;

/// Some of the documents that a search has found.
#[doc(hidden)]
#[non_exhaustive]
pub struct FlatPage {
    pub total: u64,
    pub best_score: Option<f32>,
    /// A field with several values appears once for each.
    pub documents: Vec<Vec<(String, String)>>,
    /// The `cursorMark` of the next page, if the search had one.
    pub next_mark: Option<String>,
}

impl SearchNode {
    /// Runs a search. The caller checks the permission.
    pub fn select<'a>(
        &'a self,
        index: &'a str,
        parameters: Vec<(&'a str, String)>,
    ) -> SearchFuture<'a, FlatPage> {
        Box::pin(async move {
            // With JSON, the documents of Riak Search 1 would be wrapped.
            let all = parameters.into_iter().chain([("wt", "xml".to_owned())]);
            let parameters = Parameters(all.map(|(name, value)| (name.to_owned(), value)).collect());
            let asking = SolrRequest::new(self, index, &parameters)?;
            let found = select::answer(&asking, false).await?;

            let flatten = |document: Entries| {
                let mut fields = Vec::new();
                for (name, value) in document {
                    let values = if let Output::List(values) = value { values } else { vec![value] };
                    fields.extend(values.iter().map(|value| (name.clone(), value.as_text())));
                }

                // Clients of Riak Search 1 know an object by its `id`.
                let key = fields.iter().find(|(name, _)| name == "_yz_rk").map(|(_, key)| key.clone());
                if let Some(key) = key.filter(|_| asking.index.is_immediate) {
                    fields.retain(|(name, _)| name != "id");
                    fields.push(("id".to_owned(), key));
                }
                fields
            };
            let next_mark =
                found.more.iter().find(|(name, _)| name == "nextCursorMark").map(|(_, mark)| mark.as_text());
            let documents = found.page.documents.into_iter().map(flatten).collect();
            Ok(FlatPage { total: found.page.total, best_score: found.page.best_score, documents, next_mark })
        })
    }
}
