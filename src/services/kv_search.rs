//! Connects kv to search. Their crates do not know each other.

use ringwork_kv_service::search::{Search, SearchFuture, SearchPage, SearchProvider};
use ringwork_node::front::Problem;
use ringwork_node::front::access::Caller;
use ringwork_search_service::{SearchNode, wait_searchable};
use std::sync::Arc;

ringwork_node::declare!(SearchProvider::new(
    |node, app| Some(Arc::new(SearchForKv(SearchNode::new(node, app)?))),
    |node, within| Box::pin(wait_searchable(node, within)),
));

struct SearchForKv(SearchNode);

impl Search for SearchForKv {
    fn select<'a>(
        &'a self,
        index: &'a str,
        parameters: Vec<(&'a str, String)>,
    ) -> SearchFuture<'a, SearchPage> {
        Box::pin(async move {
            let found = self.0.select(index, parameters).await?;
            let mut page = SearchPage::default();
            page.total = found.total;
            page.best_score = found.best_score;
            page.documents = found.documents;
            page.next_mark = found.next_mark;
            Ok(page)
        })
    }

    fn indexes(&self, name: Option<&str>) -> Vec<(String, String)> {
        self.0.indexes(name)
    }

    fn create_index<'a>(
        &'a self,
        name: &'a str,
        schema: Option<String>,
        n_val: Option<usize>,
        timeout_ms: Option<u64>,
    ) -> SearchFuture<'a, bool> {
        self.0.create_index(name, schema, n_val, timeout_ms)
    }

    fn delete_index<'a>(&'a self, name: &'a str) -> SearchFuture<'a, ()> {
        self.0.delete_index(name)
    }

    fn schema_text(&self, name: &str) -> Result<String, Problem> {
        self.0.schema_text(name)
    }

    fn put_schema<'a>(
        &'a self,
        caller: &'a Caller,
        name: String,
        xml: &'a [u8],
    ) -> SearchFuture<'a, Vec<String>> {
        self.0.put_schema(caller, name, xml)
    }
}
