//! `get`: reads documents by their ids from the replicas, so it has every acknowledged write without a commit.

use super::bad;
use super::field_list::{FieldList, fields_of, id_of, stored};
use super::output::{Entries, Output, Page, entries};
use super::request::SolrRequest;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_http::front::Problem;
use ringwork_search::limits::{ANSWER_BYTES_MAX, RESULTS_MAX};

const TOGETHER_MAX: usize = 8;

pub(super) async fn answer(asking: &SolrRequest<'_>) -> Result<Entries, Problem> {
    let (parameters, shown) = (asking.parameters, FieldList::of(asking, false)?);
    if parameters.get("fq").is_some() {
        return Err(bad("fq is not supported with get; use select"));
    }
    let listed = parameters.all("ids").flat_map(|ids| {
        let ids = ids.replace("\\,", "\0");
        ids.split(',').filter(|id| !id.is_empty()).map(|id| id.replace('\0', ",")).collect::<Vec<_>>()
    });
    let ids: Vec<String> = parameters.all("id").map(str::to_owned).chain(listed).collect();
    if !(1..=RESULTS_MAX).contains(&ids.len()) {
        return Err(bad(format!("the parameters id and ids name 1 to {RESULTS_MAX} documents")));
    }

    let read = async |id: &String| {
        let all = stored(asking, parameters.get("_route_").unwrap_or(id)).await?;
        Ok::<_, Problem>(all.into_iter().rfind(|text| id_of(&fields_of(text), &asking.schema) == *id))
    };
    let mut texts = std::pin::pin!(stream::iter(&ids).map(&read).buffered(TOGETHER_MAX));
    let (mut documents, mut bytes) = (Vec::new(), 0);
    while let Some(text) = texts.try_next().await? {
        bytes += text.as_ref().map_or(0, String::len);
        if bytes > ANSWER_BYTES_MAX {
            return Err(bad(format!(
                "these documents have more than {ANSWER_BYTES_MAX} bytes; ask for fewer"
            )));
        }
        if let Some(text) = text {
            documents.push(shown.document(&text, 0.0).await?);
        }
    }

    if ids.len() == 1 && parameters.get("ids").is_none() {
        return Ok(entries([("doc", documents.pop().map_or(Output::Null, Output::Document))]));
    }
    Ok(entries([(
        "response",
        Output::page(Page { total: documents.len() as u64, documents, ..Page::default() }),
    )]))
}
