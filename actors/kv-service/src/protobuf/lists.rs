//! Requests with long answers: lists of buckets and keys, queries of secondary indexes, and MapReduce. A stream ends
//! with a message that has `done`, or with an error. The permission is checked again for each part.

use super::options::{bucket_type, given, text, within};
use super::{Connection, Failure, messages};
use crate::erlang;
use crate::permissions::Action;
use crate::service::{LIST_WITHIN, LIST_WITHIN_MAX, WHOLE_BYTES_MAX, has_own_terms};
use crate::store::Paging;
use bytes::Bytes;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::access::Caller;
use ringwork_http::front::budget::Reserved;
use ringwork_kv::ObjectName;
use ringwork_kv::index::IndexQuery;
use ringwork_kv::mapreduce::{Job, binary};

/// The memory of an element of a list besides its bytes.
const ELEMENT_BYTES: usize = 64;

/// The size of a list that is sent in one message.
struct Whole {
    bytes: usize,
    room: Reserved,
}

impl Whole {
    fn add(&mut self, elements: impl Iterator<Item = usize>) -> Result<(), Failure> {
        self.bytes += elements.map(|bytes| bytes + ELEMENT_BYTES).sum::<usize>();
        if self.bytes > 4 * WHOLE_BYTES_MAX {
            return Err(Failure::invalid("the list is too long for one answer; ask for a stream"));
        }
        if self.room.grow(self.bytes) { Ok(()) } else { Err(Failure::refused(&Refusal::Overloaded)) }
    }
}

pub(super) async fn buckets(
    connection: &mut Connection<'_>,
    caller: &Caller,
    list: messages::ListBuckets,
) -> Result<(), Failure> {
    let (riak, of) = (connection.riak, bucket_type(&list.bucket_type)?);
    caller.require(|| Action::ListBuckets.on_type(of))?;
    riak.store.type_props(of)?;

    let mut buckets = riak.store.buckets(of, within(list.timeout, LIST_WITHIN, LIST_WITHIN_MAX));
    let (mut answer, mut whole) = (messages::Names::default(), Whole { bytes: 0, room: riak.reserve(0)? });
    while let (Some(names), caller) = connection.next_part(buckets.next()).await? {
        caller.require(|| Action::ListBuckets.on_type(of))?;
        if list.stream() {
            connection
                .send(
                    16,
                    &messages::Names { names: names.into_iter().map(Bytes::from).collect(), done: None },
                )
                .await?;
        } else {
            whole.add(names.iter().map(Vec::len))?;
            answer.names.extend(names.into_iter().map(Bytes::from));
        }
    }
    answer.done = list.stream().then_some(true);
    connection.send(16, &answer).await
}

pub(super) async fn keys(
    connection: &mut Connection<'_>,
    caller: &Caller,
    list: messages::ListKeys,
) -> Result<(), Failure> {
    let (riak, of) = (connection.riak, bucket_type(&list.bucket_type)?);
    ObjectName::new(of, &list.bucket, b"k")?;
    caller.require(|| Action::ListKeys.on_bucket(of, &list.bucket))?;
    riak.store.bucket_props(of, &list.bucket)?;

    let keys = riak.store.keys(of, &list.bucket, within(list.timeout, LIST_WITHIN, LIST_WITHIN_MAX));
    let mut keys = keys.map_err(|refusal| Failure::refused(&refusal))?;
    while let (Some(names), caller) = connection.next_part(keys.next()).await? {
        caller.require(|| Action::ListKeys.on_bucket(of, &list.bucket))?;
        if !names.is_empty() {
            connection
                .send(
                    18,
                    &messages::Names { names: names.into_iter().map(Bytes::from).collect(), done: None },
                )
                .await?;
        }
    }
    connection.send(18, &messages::Names { names: Vec::new(), done: Some(true) }).await
}

pub(super) fn query_of(sent: &messages::Query) -> Result<IndexQuery, Failure> {
    if sent.cover_context.is_some() || sent.return_body() {
        return Err(Failure::invalid("cover_context and return_body are not supported in a query"));
    }
    let (first, last) = match (sent.kind, &sent.term, &sent.first, &sent.last) {
        (0, Some(term), ..) => (term, term),
        (0, None, ..) => return Err(Failure::invalid("Invalid equality query undefined")),
        (1, _, Some(first), Some(last)) => (first, last),
        _ => return Err(Failure::invalid("Invalid range query: it needs range_min and range_max")),
    };

    let (of, index) = (bucket_type(&sent.bucket_type)?, text("the name of the index", &sent.index)?);
    let query = IndexQuery::range(of, &sent.bucket, index, first, last)?;
    let pattern = given(&sent.term_regex).map(|pattern| text("term_regex", pattern)).transpose()?;
    Ok(pattern.into_iter().try_fold(query, IndexQuery::matching)?)
}

pub(super) async fn query(
    connection: &mut Connection<'_>,
    caller: &Caller,
    sent: messages::Query,
) -> Result<(), Failure> {
    let (riak, query, of) = (connection.riak, query_of(&sent)?, bucket_type(&sent.bucket_type)?);
    caller.require(|| Action::Index.on_bucket(of, &sent.bucket))?;
    let continuation = given(&sent.continuation).map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    let paging = Paging { results_max: sent.max_results.map(|most| most as usize), continuation };

    // The entries are always sorted. As in Riak, an exact query returns no terms.
    let has_terms =
        sent.return_terms() && sent.kind == 1 && has_own_terms(&String::from_utf8_lossy(&sent.index));
    let mut matches = riak.store.query(query, &paging, within(sent.timeout, LIST_WITHIN, LIST_WITHIN_MAX))?;
    let (mut answer, mut whole) =
        (messages::QueryAnswer::default(), Whole { bytes: 0, room: riak.reserve(0)? });
    while let (Some(entries), caller) = connection.next_part(matches.next()).await? {
        caller.require(|| Action::Index.on_bucket(of, &sent.bucket))?;
        if !sent.stream() {
            whole.add(entries.iter().map(|entry| entry.key.len() + entry.term.text().len()))?;
        }
        for entry in entries {
            match has_terms {
                true => answer
                    .results
                    .push(messages::Pair { key: entry.term.text().into(), value: Some(entry.key.into()) }),
                false => answer.keys.push(entry.key.into()),
            }
        }
        if sent.stream() {
            connection.send(26, &std::mem::take(&mut answer)).await?;
        }
    }
    (answer.continuation, answer.done) =
        (matches.continuation().map(Bytes::from), sent.stream().then_some(true));
    connection.send(26, &answer).await
}

pub(super) async fn job(
    connection: &mut Connection<'_>,
    caller: &Caller,
    sent: messages::Job,
) -> Result<(), Failure> {
    let (job, as_terms) = match &*sent.content_type {
        b"application/json" => (Job::parse(&sent.request)?, None),
        b"application/x-erlang-binary" => {
            erlang::read_job(&sent.request).map(|(job, results)| (job, Some(results)))?
        }
        _ => {
            return Err(Failure::invalid(
                "a job has the content type application/json or application/x-erlang-binary",
            ));
        }
    };

    let mut job = connection.riak.run_job(caller.clone(), job, sent.request.len())?;
    while let (Some((phase, values)), _) = connection.next_part(job.next_exact()).await? {
        let response = Some(match &as_terms {
            Some(results) => results.encode(phase, &values)?.into(),
            None => format!("[{}]", Vec::from_iter(values.into_iter().map(binary::to_plain_json)).join(","))
                .into(),
        });
        connection.send(24, &messages::JobAnswer { phase: Some(phase as u32), response, done: None }).await?;
    }
    connection.send(24, &messages::JobAnswer { done: Some(true), ..Default::default() }).await
}
