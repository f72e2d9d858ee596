//! `/mapred`: runs a MapReduce job, and returns its results in one answer or as a stream.

use super::Riak;
use super::fault::Fault;
use super::query::Parameters;
use super::stream::{self, Pieces, Whole};
use crate::store::RunningJob;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_http::front::access::Caller;
use ringwork_kv::mapreduce::{JOB_BYTES_MAX, Job};

impl Pieces for RunningJob {
    async fn next(&mut self) -> Result<Option<String>, Fault> {
        let results = Self::next(self).await?;
        Ok(results.map(|(phase, values)| format!("{{\"phase\":{phase},\"data\":[{}]}}", values.join(","))))
    }
}

pub(super) async fn run(
    riak: &web::Data<Riak>,
    request: &HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Fault> {
    let is_streamed = Parameters::of(request)?.is("chunked")?;
    let (body, _room) = riak.json(request, payload, JOB_BYTES_MAX).await?;
    let mut job = riak.run_job(Caller::of(&riak.app, request), Job::parse(&body)?, body.len())?;
    if is_streamed {
        return Ok(stream::start(riak, job));
    }

    let kept = job.kept_phases();
    let mut lists = kept.iter().map(|_| Whole::new(riak, "chunked=true")).collect::<Result<Vec<_>, _>>()?;
    while let Some((phase, values)) = job.next().await? {
        if let Ok(place) = kept.binary_search(&phase) {
            lists[place].extend(values)?;
        }
    }

    // As in Riak, the results of a single phase are not nested.
    let lists: Vec<String> = lists.into_iter().map(|list| format!("[{}]", list.into_text())).collect();
    stream::answer(riak, if kept.len() == 1 { lists.concat() } else { format!("[{}]", lists.join(",")) })
}
