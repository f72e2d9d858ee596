//! Serves pipelined requests that are all [plain](crate::front::plain). They are parsed and admitted together, and then
//! run in one task. The rules for their order are those of [`pipeline`](super::pipeline), which takes all other groups.

use super::PLAIN_HEADERS_MAX;
use crate::front::admission::{PlainAdmission, Sending};
use crate::front::connection::head::{self, NotPlain, Simple};
use crate::front::connection::pipeline::{Key, OUTPUT_BYTES_MAX, Pipelines};
use crate::front::connection::{Connection, Exchange, HELD_BYTES_MAX};
use crate::front::overlap::{Backlog, ends_group};
use crate::front::plain::{Answer, PlainRequest, PlainRoutes};
use crate::front::problem::Problem;
use actix_http::h1::Codec;
use actix_http::{Method, ServiceConfig};
use futures_util::stream::FuturesOrdered;
use futures_util::{Stream, StreamExt};
use httparse::Header;
use ringwork_cluster::request::in_key_order;
use ringwork_core::routing::quorum::Refusal;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

type HeaderSpace<'bytes> = [MaybeUninit<Header<'bytes>>; PLAIN_HEADERS_MAX];

/// The requests at the start of a connection's input that may overlap.
#[derive(Default)]
struct PlainGroup<'a> {
    requests: Vec<(Key, PlainRequest<'a>)>,
    length_bytes: usize,
}

impl<'a> PlainGroup<'a> {
    /// Reads at most one request for each space. `None` if there is none, or if one that may overlap is not plain.
    fn read<'bytes: 'a>(
        pipelines: &Pipelines,
        bytes: &'bytes [u8],
        spaces: &'a mut [HeaderSpace<'bytes>],
    ) -> Option<Self> {
        let mut group = Self::default();
        for space in spaces {
            let rest = &bytes[group.length_bytes..];
            let (request, length_bytes) = match head::read_plain(rest, space) {
                Ok(read) => read,
                Err(NotPlain::Other) if matches!(pipelines.read(rest), Simple::Whole(..)) => return None,
                Err(_) => break,
            };
            let Some(key) = pipelines.key_of(request.path) else { break };
            let earlier = group.requests.iter().map(|(key, request)| (key, request.method == Method::GET));
            if ends_group(earlier, (&key, request.method == Method::GET)) {
                break;
            }

            group.requests.push((key, request));
            group.length_bytes += length_bytes;
        }
        (!group.requests.is_empty()).then_some(group)
    }
}

/// Adds the answers to the output in their order, as fast as the client reads them. Keep the result until they are
/// flushed. In place of an answer that the [`Backlog`] has not kept, `running` has the request.
async fn write_answers<'a>(
    running: &mut (impl Stream<Item = (Sending, Result<Answer, &'a PlainRequest<'a>>)> + Unpin),
    repeat: impl AsyncFn(PlainRequest<'a>) -> Answer,
    exchange: &Exchange,
    config: &ServiceConfig,
    codec: &mut Codec,
) -> Vec<Sending> {
    let mut ended = VecDeque::new();
    let mut unflushed = Vec::new();
    let mut body_bytes = 0;

    loop {
        let next = if ended.is_empty() { running.next().await } else { ended.pop_front() };
        let Some((sending, answer)) = next else { break };
        unflushed.push(sending);

        let answer = match answer {
            _ if exchange.is_broken.get() => continue,
            Ok(answer) => answer,
            Err(request) => Box::pin(repeat(request.clone())).await,
        };
        match answer {
            Answer::Parts(parts) if exchange.output.borrow().len() < OUTPUT_BYTES_MAX => {
                body_bytes += parts.body.len();
                parts.write(config, &mut exchange.output.borrow_mut());
            }
            answer => {
                // The later requests must go on while the client does not read.
                let mut writing = pin!(exchange.write_answer(codec, answer.into_response().into()));
                let written = poll_fn(|context| {
                    while let Poll::Ready(Some(later)) = running.poll_next_unpin(context) {
                        ended.push_back(later);
                    }
                    writing.as_mut().poll(context)
                });
                match written.await {
                    Ok(bytes) => body_bytes += bytes,
                    Err(_) => exchange.is_broken.set(true),
                }
            }
        }
    }

    exchange.overlap.set(exchange.overlap.get().after(body_bytes));
    unflushed
}

/// The client may have waited for long, so the request is admitted anew.
async fn repeat_read(
    pipelines: &Pipelines,
    routes: &dyn PlainRoutes,
    exchange: &Exchange,
    peer: Option<SocketAddr>,
    mut request: PlainRequest<'_>,
) -> Answer {
    let admission = PlainAdmission::of(&pipelines.state, exchange, peer, &mut request);
    let Some((admission, work)) = admission.zip(routes.answer(&request)) else {
        let why = "the node is busy, or the login has changed since the request arrived";
        let is_stopping = pipelines.state.core.is_stopping();
        let refusal = if is_stopping { Refusal::Stopping } else { Refusal::Unavailable(why.to_owned()) };
        return Answer::Response(Problem::refused(&refusal).of_a_read().response());
    };

    let mut answer = admission.cause().around(work).await;
    admission.end(routes, &request, &mut answer);
    answer
}

impl<Io: AsyncRead + AsyncWrite + Unpin> Connection<Io> {
    /// Serves the first group of the input. If any of its requests is declined, none has begun.
    pub(super) async fn serve_plain_group(
        &mut self,
        pipelines: &Pipelines,
        routes: &dyn PlainRoutes,
        codec: &mut Codec,
        peer: Option<SocketAddr>,
    ) -> io::Result<Result<(), NotPlain>> {
        // The requests borrow these bytes, and the connection reads on meanwhile.
        let bytes = std::mem::take(&mut self.buffered);
        let ran = self.run_plain_group(pipelines, routes, codec, peer, &bytes).await?;

        let later = std::mem::replace(&mut self.buffered, bytes);
        let Some((length_bytes, _unflushed)) = ran else { return Ok(Err(NotPlain::Other)) };
        self.consume(length_bytes);
        self.buffered.extend_from_slice(&later);
        self.flush().await.map(Ok)
    }

    /// Also returns the length of the requests that it has run.
    async fn run_plain_group(
        &mut self,
        pipelines: &Pipelines,
        routes: &dyn PlainRoutes,
        codec: &mut Codec,
        peer: Option<SocketAddr>,
        bytes: &[u8],
    ) -> io::Result<Option<(usize, Vec<Sending>)>> {
        let exchange = self.exchange();
        let requests_max = exchange.overlap.get().requests_max(&pipelines.state.door);
        let mut spaces = vec![[MaybeUninit::uninit(); PLAIN_HEADERS_MAX]; requests_max];
        let Some(mut group) = PlainGroup::read(pipelines, bytes, &mut spaces) else { return Ok(None) };

        let backlog = &Backlog::default();
        let calls = group.requests.iter_mut().map(|(key, request)| {
            let admission = PlainAdmission::of(&pipelines.state, &exchange, peer, request)?;
            let request = &*request;
            let work = routes.answer(request)?;
            Some((&*key, async move {
                let mut answer = admission.cause().around(work).await;
                let sending = admission.end(routes, request, &mut answer);
                (
                    sending,
                    if backlog.keeps(answer.body_bytes(), request.method == Method::GET) {
                        Ok(answer)
                    } else {
                        Err(request)
                    },
                )
            }))
        });
        let Some(calls) = calls.collect::<Option<Vec<_>>>() else { return Ok(None) };

        let mut running = FuturesOrdered::from_iter(in_key_order(calls));
        let repeat = async |request| repeat_read(pipelines, routes, &exchange, peer, request).await;

        // What follows the group in these bytes is held, too.
        let room_bytes = HELD_BYTES_MAX.saturating_sub(bytes.len() - group.length_bytes);
        let writing = write_answers(&mut running, repeat, &exchange, &pipelines.config, codec);
        let written = self.while_reading_up_to(room_bytes, pin!(writing)).await;

        // A client may close the connection without reading. Its writes must not break off halfway then.
        while running.next().await.is_some() {}
        Ok(Some((group.length_bytes, written?)))
    }
}
