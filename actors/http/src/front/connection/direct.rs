//! Serves a connection without the HTTP library's dispatcher, for as long as it has only simple requests for keys. Each
//! head is then parsed once. The requests go to the same application, so admission and permissions are the same. At the
//! first other request the library takes the connection over, and keeps it. [Plain](crate::front::plain)
//! requests take a shorter way still.

mod plain_group;

use super::head::{self, NotPlain, Reading, Simple};
use super::pipeline::{self, Key, Pipelines};
use super::{Connection, HELD_BYTES_MAX};
use crate::front::admission::PlainAdmission;
use crate::front::listener::CLOSE_WITHIN;
use crate::front::plain::Answer;
use actix_http::h1::Codec;
use actix_http::{ConnectionType, HttpMessage, KeepAlive, Request, Response, StatusCode};
use actix_web::body::BoxBody;
use bytes::{Buf, BytesMut};
use ringwork_platform::time::Alarm;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

const READ_BYTES: usize = 8 * 1024;
/// A request with more is not plain. The space for them is part of each connection.
const PLAIN_HEADERS_MAX: usize = 20;
/// The largest plain request fits into as many packets.
const PLAIN_READS_MAX: usize = 16;
/// Many clients send the body a moment after the head. Slower ones are left to the library and its timeouts.
const REST_WITHIN: Duration = Duration::from_millis(20);

/// Who goes on with a connection.
#[derive(PartialEq, Eq)]
pub(crate) enum Next {
    Library,
    Nobody,
}

impl<Io: AsyncRead + AsyncWrite + Unpin> Connection<Io> {
    /// A `head_timeout` of zero is none.
    pub(crate) async fn serve_directly<F>(
        &mut self,
        peer: Option<SocketAddr>,
        head_timeout: Duration,
        call: impl Fn(Request) -> F + Clone + 'static,
    ) -> io::Result<Next>
    where
        F: Future<Output = Result<Response<BoxBody>, Response<BoxBody>>> + 'static,
    {
        let Some(pipelines) = self.pipelines.clone().filter(|_| self.frames.is_none()) else {
            return Ok(Next::Library);
        };
        let idle_max =
            if let KeepAlive::Timeout(time) = pipelines.config.keep_alive() { time } else { Duration::ZERO };
        let (exchange, mut codec, mut alarm) = (self.exchange(), pipelines.codec(), Alarm::default());

        let has_head = |bytes: &[u8]| !matches!(head::read(bytes), Ok(Reading::Part));
        if !self.has_input_within(&mut alarm, head_timeout, has_head).await? {
            let mut response = Response::new(StatusCode::REQUEST_TIMEOUT);
            response.head_mut().set_connection_type(ConnectionType::Close);
            self.answer(&mut codec, response).await?;
        }

        'requests: while codec.keep_alive() && self.has_input_within(&mut alarm, idle_max, |_| true).await? {
            if self.ended && self.buffered.is_empty() {
                break;
            }

            let mut reads = 0;
            loop {
                match self.serve_plain(&pipelines, &mut codec, peer).await? {
                    Ok(()) => continue 'requests,
                    Err(NotPlain::Part) if !self.ended && reads < PLAIN_READS_MAX => reads += 1,
                    Err(_) => break,
                }
                if alarm.within(REST_WITHIN, self.fill()).await.transpose()?.is_none() {
                    return Ok(Next::Library);
                }
            }

            let Some(first) =
                alarm.within(REST_WITHIN, self.read_simple(&pipelines)).await.transpose()?.flatten()
            else {
                return Ok(Next::Library);
            };
            let (mut last, place, group) = pipelines.group_from(first, &exchange, &self.buffered);
            self.consume(place.end);
            last.head_mut().peer_addr = peer;
            last.extensions_mut().insert(exchange.clone());

            let response = match group {
                None => self.while_writing(pin!(call(last))).await?.unwrap_or_else(|error| error),
                Some(group) => {
                    self.while_writing(pipeline::run(exchange.clone(), group, last, call.clone()).as_mut())
                        .await?
                }
            };
            self.answer(&mut codec, response).await?;
        }

        alarm.within(CLOSE_WITHIN, self.close()).await;
        Ok(Next::Nobody)
    }

    async fn serve_plain(
        &mut self,
        pipelines: &Pipelines,
        codec: &mut Codec,
        peer: Option<SocketAddr>,
    ) -> io::Result<Result<(), NotPlain>> {
        let segment = head::first_segment(&self.buffered);
        let routes = pipelines.plain.iter().find(|routes| routes.has_segment(segment));
        let Some(routes) = routes.filter(|_| PlainAdmission::is_possible(&pipelines.state, &self.exchange))
        else {
            return Ok(Err(NotPlain::Other));
        };

        // The request borrows these bytes, and the connection reads on meanwhile.
        let bytes = std::mem::take(&mut self.buffered);
        let answered = 'answered: {
            let mut headers = [const { MaybeUninit::uninit() }; PLAIN_HEADERS_MAX];
            let mut request = match head::read_plain(&bytes, &mut headers) {
                Ok((request, length)) if length == bytes.len() => request,
                Ok(_) => break 'answered Err(NotPlain::Several),
                Err(why) => break 'answered Err(why),
            };
            let Some((admission, work)) =
                PlainAdmission::of(&pipelines.state, &self.exchange, peer, &mut request)
                    .and_then(|it| Some((it, routes.answer(&request)?)))
            else {
                break 'answered Err(NotPlain::Other);
            };
            let mut answer = self.while_writing(pin!(admission.cause().around(work))).await?;
            Ok((admission.end(&**routes, &request, &mut answer), answer))
        };

        let later = std::mem::replace(&mut self.buffered, bytes);
        let (_sending, answer) = match answered {
            Ok(answered) => answered,
            Err(NotPlain::Several) => {
                return Box::pin(self.serve_plain_group(pipelines, &**routes, codec, peer)).await;
            }
            Err(why) => return Ok(Err(why)),
        };
        self.consume(self.buffered.len());
        self.buffered.extend_from_slice(&later);

        match answer {
            Answer::Parts(parts) => parts.write(&pipelines.config, &mut self.exchange.output.borrow_mut()),
            Answer::Response(response) => Box::pin(self.answer(codec, response.into())).await?,
        }
        self.flush().await.map(Ok)
    }

    /// Reads through the stack, so that a connection takes only as much memory as it has sent.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut space = [const { MaybeUninit::uninit() }; READ_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.io).poll_read(context, &mut read))?;

        self.note_read(read.filled());
        self.buffered.extend_from_slice(read.filled());
        Poll::Ready(Ok(()))
    }

    async fn fill(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_fill(context)).await
    }

    /// The same between two requests, where a node that stops may end the connection.
    async fn fill_if_wanted(&mut self) -> io::Result<()> {
        poll_fn(|context| match self.poll_fill(context) {
            Poll::Pending if self.buffered.is_empty() && self.is_dismissed(context) => {
                self.note_read(&[]);
                Poll::Ready(Ok(()))
            }
            filled => filled,
        })
        .await
    }

    fn consume(&mut self, bytes: usize) {
        self.buffered.advance(bytes);

        // An idle connection keeps no large buffer.
        if self.buffered.is_empty() && self.buffered.try_reclaim(READ_BYTES + 1) {
            self.buffered = BytesMut::new();
        }
    }

    /// Waits for enough of a request, or for the end of the connection.
    async fn has_input_within(
        &mut self,
        alarm: &mut Alarm,
        time: Duration,
        is_enough: fn(&[u8]) -> bool,
    ) -> io::Result<bool> {
        let input = async {
            loop {
                // Some clients send an empty line after a body.
                self.buffered.advance(self.buffered.iter().take_while(|byte| b"\r\n".contains(byte)).count());
                if self.ended || !self.buffered.is_empty() && is_enough(&self.buffered) {
                    return Ok(true);
                }
                self.fill_if_wanted().await?;
            }
        };
        if time.is_zero() { input.await } else { alarm.within(time, input).await.unwrap_or(Ok(false)) }
    }

    async fn read_simple(&mut self, pipelines: &Pipelines) -> io::Result<Option<(Key, Request, usize)>> {
        loop {
            match pipelines.read(&self.buffered) {
                Simple::Whole(key, request, length) => return Ok(Some((key, request, length))),
                Simple::Part if !self.ended => {}
                Simple::Part | Simple::Other => return Ok(None),
            }
            self.fill().await?;
        }
    }

    /// Sends the output whenever `work` has to wait. It also reads on, to notice that the client has gone.
    fn while_writing<T>(
        &mut self,
        work: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    ) -> impl Future<Output = io::Result<T>> {
        self.while_reading_up_to(HELD_BYTES_MAX, work)
    }

    /// The same, with a limit for the buffered input.
    async fn while_reading_up_to<T>(
        &mut self,
        held_bytes_max: usize,
        mut work: Pin<&mut (impl Future<Output = T> + ?Sized)>,
    ) -> io::Result<T> {
        poll_fn(|context| {
            if let Poll::Ready(done) = work.as_mut().poll(context) {
                return Poll::Ready(Ok(done));
            }
            ready!(Pin::new(&mut *self).poll_flush(context))?;
            while !self.ended && self.buffered.len() < held_bytes_max {
                ready!(self.poll_fill(context))?;
            }
            Poll::Pending
        })
        .await
    }

    async fn answer(&mut self, codec: &mut Codec, response: Response<BoxBody>) -> io::Result<()> {
        let exchange = self.exchange();
        if !exchange.is_broken.get()
            && self.while_writing(pin!(exchange.write_answer(codec, response))).await?.is_err()
        {
            exchange.is_broken.set(true);
        }
        self.flush().await
    }

    /// Closing with requests unread would reset the connection, and the client would lose earlier answers.
    async fn close(&mut self) -> io::Result<()> {
        Alarm::default().within(Duration::ZERO, self.fill()).await;
        self.shutdown().await
    }
}
