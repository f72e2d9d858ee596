//! Serves pipelined requests that are all [plain](crate::front::plain). They are parsed and admitted together, and then
//! run in one task. The rules for their order are those of [`pipeline`](super::pipeline), which takes all other groups.

use super::PLAIN_HEADERS_MAX;
use crate::front::admission::{PlainAdmission, Sending};
use crate::front::connection::head::{self, NotPlain, Simple};
use crate::front::connection::pipeline::{Key, OUTPUT_BYTES_MAX, Pipelines};
use crate::front::connection::{Connection, HELD_BYTES_MAX};
use crate::front::plain::{Answer, PlainRequest, PlainRoutes};
use actix_http::ServiceConfig;
use actix_http::h1::Codec;
use bytes::BytesMut;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use httparse::Header;
use ringwork_cluster::request::in_key_order;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::pin;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

type HeaderSpace<'bytes> = [MaybeUninit<Header<'bytes>>; PLAIN_HEADERS_MAX];

/// The requests at the start of a connection's input that may overlap.
#[derive(Default)]
struct PlainGroup<'a> {
    keys: Vec<Key>,
    requests: Vec<PlainRequest<'a>>,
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

            group.keys.push(key);
            group.requests.push(request);
            group.length_bytes += length_bytes;
        }
        (!group.requests.is_empty()).then_some(group)
    }
}

/// What is left to do when all requests of a group have ended.
#[derive(Default)]
struct Answers {
    /// The requests must go on while the client does not read. So an answer that might have to wait for the client is
    /// put aside, with all later ones.
    put_aside: Vec<Answer>,
    unflushed: Vec<Sending>,
    body_bytes: usize,
}

impl Answers {
    /// Takes the next answer in the order of the requests.
    fn add(&mut self, (sending, answer): (Sending, Answer), config: &ServiceConfig, output: &mut BytesMut) {
        self.unflushed.push(sending);
        self.body_bytes += answer.body_bytes();

        match answer {
            Answer::Parts(parts) if self.put_aside.is_empty() && output.len() < OUTPUT_BYTES_MAX => {
                parts.write(config, output);
            }
            answer => self.put_aside.push(answer),
        }
    }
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
        let ran = self.run_plain_group(pipelines, routes, peer, &bytes).await?;

        let later = std::mem::replace(&mut self.buffered, bytes);
        let Some((length_bytes, answers)) = ran else { return Ok(Err(NotPlain::Other)) };
        self.consume(length_bytes);
        self.buffered.extend_from_slice(&later);

        self.exchange.overlap.set(self.exchange.overlap.get().after(answers.body_bytes));
        for answer in answers.put_aside {
            self.add_answer(codec, answer.into_response().into()).await?;
        }
        self.flush().await.map(Ok)
    }

    /// Also returns the length of the requests that it has run.
    async fn run_plain_group(
        &mut self,
        pipelines: &Pipelines,
        routes: &dyn PlainRoutes,
        peer: Option<SocketAddr>,
        bytes: &[u8],
    ) -> io::Result<Option<(usize, Answers)>> {
        let exchange = self.exchange();
        let requests_max = exchange.overlap.get().requests_max(&pipelines.state.door);
        let mut spaces = vec![[MaybeUninit::uninit(); PLAIN_HEADERS_MAX]; requests_max];
        let Some(mut group) = PlainGroup::read(pipelines, bytes, &mut spaces) else { return Ok(None) };

        let calls = group.requests.iter_mut().map(|request| {
            let admission = PlainAdmission::of(&pipelines.state, &exchange, peer, request)?;
            let request = &*request;
            let work = routes.answer(request)?;
            Some(async move {
                let mut answer = admission.cause().around(work).await;
                (admission.end(routes, request, &mut answer), answer)
            })
        });
        let Some(calls) = calls.collect::<Option<Vec<_>>>() else { return Ok(None) };

        let mut running = FuturesOrdered::from_iter(in_key_order(group.keys.into_iter().zip(calls)));
        let answer_all = async {
            let mut answers = Answers::default();
            while let Some(ended) = running.next().await {
                answers.add(ended, &pipelines.config, &mut exchange.output.borrow_mut());
            }
            answers
        };

        // What follows the group in these bytes is held, too.
        let room_bytes = HELD_BYTES_MAX.saturating_sub(bytes.len() - group.length_bytes);
        let answers = self.while_reading_up_to(room_bytes, pin!(answer_all)).await?;
        Ok(Some((group.length_bytes, answers)))
    }
}
