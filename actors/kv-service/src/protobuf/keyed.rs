//! Requests for one key. Those that have arrived together overlap: requests for the same key run in their order, and
//! all are answered in their order.

use super::request::{self, Request};
use super::{BUFFER_BYTES, Connection, Failure, Frame, HEAD_BYTES, datatypes, objects};
use crate::service::Riak;
use bytes::Bytes;
use ringwork_cluster::request::in_key_order;
use ringwork_http::front::access::Caller;
use ringwork_http::front::budget::Reserved;
use ringwork_http::front::overlap::{Backlog, ends_group};
use ringwork_http::front::session::{Admitted, Outcome};
use std::io;

/// The numbers are the codes of the answers.
pub(super) async fn answer(riak: &Riak, caller: &Caller, request: Request) -> Result<Frame, Failure> {
    match request {
        Request::Get(get) => Frame::of(riak, 10, &objects::get(riak, caller, get).await?),
        Request::Put(put) => objects::put(riak, caller, *put).await,
        // The futures of the others are large, and each request would have room for them.
        other => Box::pin(answer_others(riak, caller, other)).await,
    }
}

async fn answer_others(riak: &Riak, caller: &Caller, request: Request) -> Result<Frame, Failure> {
    match request {
        Request::Delete(delete) => Frame::of(riak, 14, &objects::delete(riak, caller, delete).await?),
        Request::AddToCounter(add) => {
            Frame::of(riak, 51, &datatypes::add_to_counter(riak, caller, add).await?)
        }
        Request::GetCounter(get) => Frame::of(riak, 53, &datatypes::counter(riak, caller, get).await?),
        Request::Fetch(fetch) => Frame::of(riak, 81, &datatypes::fetch(riak, caller, fetch).await?),
        Request::Update(update) => datatypes::update(riak, caller, *update).await,
        _ => Err(Failure::invalid("the request is out of place")),
    }
}

type Received = Result<(Request, Reserved), Failure>;

/// The key of a request, and whether it only reads.
fn access_of(received: &Received) -> (Option<&Bytes>, bool) {
    received.as_ref().map_or((None, false), |(request, _)| (request.key(), request.verb() == "GET"))
}

impl Connection<'_> {
    /// Whether the input begins with a whole request for one key.
    pub(super) fn has_keyed_request(&self) -> bool {
        let Some([length @ .., code]) = self.input.first_chunk::<HEAD_BYTES>() else { return false };
        let is_whole =
            (1..=self.input.len() - length.len()).contains(&(u32::from_be_bytes(*length) as usize));
        is_whole && request::has_key(*code)
    }

    /// Serves a request together with those that follow it in the input.
    pub(super) async fn serve_group(&mut self, first: (Request, Reserved)) -> io::Result<()> {
        let mut received = vec![Ok(first)];
        while received.len() < self.overlap.requests_max(&self.riak.app.door) && self.has_keyed_request() {
            received.push(self.receive().await?);
        }

        let mut group = Vec::with_capacity(received.len());
        for next in received {
            if ends_group(group.iter().map(access_of), access_of(&next)) {
                self.run_group(std::mem::take(&mut group)).await?;
            }
            group.push(next);
        }
        self.run_group(group).await
    }

    async fn run_group(&mut self, received: Vec<Received>) -> io::Result<()> {
        let backlog = Backlog::default();
        let (begun, mut calls) = (self.riak.app.core.clock.moment(), Vec::with_capacity(received.len()));
        for (position, received) in received.into_iter().enumerate() {
            // A key that the node generates is a new one.
            let request = received.as_ref().ok().map(|(request, _)| request);
            let (key, verb) =
                (request.and_then(Request::key).cloned().ok_or(position), request.map(Request::verb));
            let copy = request.and_then(Request::copy_of_read);
            let (riak, backlog, admitted) = (self.riak.clone(), backlog.clone(), self.session.admit().await);
            let call = async move {
                let served = match (received, &admitted) {
                    (Err(failure), _) => Err(failure),
                    (_, Err(problem)) => Err(problem.clone().into()),
                    (Ok((request, _room)), Ok(admitted)) => answer(&riak, admitted.caller(), request).await,
                };

                // In place of an answer that the backlog does not keep, the call returns its request.
                let is_kept =
                    backlog.keeps(served.as_ref().map_or(0, |frame| frame.bytes.len()), copy.is_some());
                let served = copy.filter(|_| !is_kept).map_or(Ok(served), Err);
                (served, verb, admitted.map(Admitted::answered).ok())
            };
            // The future has some kilobytes, and would be copied at each step on its way into a task.
            calls.push((key, Box::pin(call)));
        }

        // Each is a task of its own, so that it goes on while the client does not read.
        let running: Vec<_> = in_key_order(calls).map(actix_rt::spawn).collect();
        let (mut output, mut answer_bytes, mut unsent) = (Vec::new(), 0, Vec::new());
        for task in running {
            if !task.is_finished() || output.len() >= BUFFER_BYTES {
                self.write(&std::mem::take(&mut output)).await?;
            }
            let (served, verb, admitted) = task.await.map_err(io::Error::other)?;
            unsent.push(admitted);
            let served = match served {
                Ok(served) => served,
                Err(request) => {
                    self.write(&std::mem::take(&mut output)).await?;
                    Box::pin(self.admit(request)).await?;
                    continue;
                }
            };

            let outcome = if let Err(Failure::Told(outcome, _)) = &served { *outcome } else { Outcome::Done };
            verb.into_iter().for_each(|verb| self.session.note("kv", verb, outcome, begun));
            let frame = served.or_else(|failure| Frame::of_failure(self.riak, &failure))?;
            answer_bytes += frame.bytes.len();
            if frame.bytes.len() < BUFFER_BYTES {
                output.extend_from_slice(&frame.bytes);
            } else {
                self.write(&std::mem::take(&mut output)).await?;
                self.write(&frame.bytes).await?;
            }
        }

        self.overlap = self.overlap.after(answer_bytes);
        self.write(&output).await
    }
}
