//! Riak's protocol buffers. A frame is its length in four bytes, a code, and a message. This file reads the frames of a
//! connection, handles TLS and logins, and dispatches requests. They run one after the other, except for those of
//! `keyed`.
//!
//! Reading order: `messages` and `request` (parsing), `failure` (errors), `options` (what requests have in common);
//! then `objects`, `datatypes`, `lists`, `props`, `search` (handlers).

mod datatypes;
mod failure;
mod keyed;
mod lists;
mod messages;
mod objects;
mod options;
mod props;
mod request;
mod search;
#[cfg(test)]
mod tests;

use super::service::{RIAK_VERSION, Riak, STALLED_AFTER};
use super::store::statistics::Active;
use actix_web::web;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use failure::Failure;
use prost::Message;
use request::Request;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::access::Caller;
use ringwork_http::front::budget::Reserved;
use ringwork_http::front::overlap::Overlap;
use ringwork_http::front::session::{Outcome, Serve, Session};
use ringwork_platform::time::Alarm;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The length and the code.
const HEAD_BYTES: usize = 5;
/// What is read from the socket at a time, and how much of the buffers is kept between requests.
const BUFFER_BYTES: usize = 8 * 1024;
/// The size of a request before the client has logged in.
const LOGIN_BYTES_MAX: usize = 4096;
/// A request that is too large is skipped, up to this size. Anything longer is another protocol.
const SKIPPED_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A request gets a second more for each of these, as over HTTP.
const BYTES_PER_SECOND_MIN: usize = 256 * 1024;
/// Clients keep connections in pools, and open them again when they are closed.
const IDLE_MAX: Duration = Duration::from_secs(3600);
const ERROR: u8 = 0;

/// Serves the connections of a node.
pub(super) fn server(riak: web::Data<Riak>) -> Serve {
    Arc::new(move |session| {
        let riak = riak.clone();
        Box::pin(async move {
            let statistics = riak.store.statistics();
            statistics.connects.add(riak.app.core.clock.moment());
            let _active = Active::within(&statistics.connections, u64::MAX);

            let (input, overlap) = (BytesMut::new(), Overlap::default());
            let mut connection = Connection {
                riak: &riak,
                session,
                input,
                overlap,
                alarm: Alarm::default(),
                client_id: Bytes::from_static(&[0; 4]),
            };
            while connection.serve_one().await.is_ok() {}
        })
    })
}

/// Decodes a request and converts what is in it. For fuzzing.
#[doc(hidden)]
pub fn read_request(code: u8, bytes: &[u8]) {
    match Request::decode(code, Bytes::copy_from_slice(bytes)) {
        Ok(Request::Put(put)) => drop(put.content.map(objects::content_of)),
        Ok(Request::SetBucket(set)) => drop(props::asked(set.props)),
        Ok(Request::Update(update)) => drop(update.operation.map(datatypes::update_of)),
        Ok(Request::Query(query)) => drop(lists::query_of(&query)),
        Ok(Request::Job(job)) => drop(ringwork_kv::mapreduce::Job::parse(&job.request)),
        _ => {}
    }
}

/// One client.
struct Connection<'a> {
    riak: &'a web::Data<Riak>,
    session: Session,
    input: BytesMut,
    overlap: Overlap,
    alarm: Alarm,
    /// Stored and returned, without effect, as in Riak.
    client_id: Bytes,
}

/// An encoded answer.
struct Frame {
    bytes: Vec<u8>,
    _room: Reserved,
}

impl Frame {
    fn of(riak: &Riak, code: u8, message: &impl Message) -> Result<Self, Failure> {
        let length = message.encoded_len();
        let _room = riak.reserve(length)?;

        let mut bytes = Vec::with_capacity(HEAD_BYTES + length);
        bytes.put_u32(u32::try_from(length + 1).map_err(|_| Failure::invalid("the answer is too large"))?);
        bytes.put_u8(code);
        message.encode(&mut bytes).map_err(|error| Failure::invalid(error.to_string()))?;
        Ok(Self { bytes, _room })
    }

    /// The answer to a write that has succeeded. If there is no room for it, that must not look like a refusal.
    fn of_write(riak: &Riak, code: u8, whole: &impl Message, bare: &impl Message) -> Result<Self, Failure> {
        Self::of(riak, code, whole).or_else(|_| Self::of(riak, code, bare))
    }

    /// An error means that the connection cannot go on.
    fn of_failure(riak: &Riak, failure: &Failure) -> io::Result<Self> {
        let Failure::Told(_, text) = failure else { return Err(io::ErrorKind::BrokenPipe.into()) };
        let answer = messages::ErrorAnswer { text: text.clone().into(), code: 0 };
        Self::of(riak, ERROR, &answer).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

fn timed_out(_: tokio::time::error::Elapsed) -> io::Error {
    io::ErrorKind::TimedOut.into()
}

impl Connection<'_> {
    /// Reads until the input has this many bytes.
    async fn fill(&mut self, bytes: usize) -> io::Result<()> {
        while self.input.len() < bytes {
            if self.input.len() == self.input.capacity() {
                self.input.reserve((bytes - self.input.len()).max(BUFFER_BYTES));
            }
            if self.session.stream().read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    async fn skip(&mut self, mut bytes: usize) -> io::Result<()> {
        while bytes > 0 {
            self.fill(1).await?;
            let skipped = bytes.min(self.input.len());
            self.input.advance(skipped);
            bytes -= skipped;
        }
        Ok(())
    }

    /// Reads the next frame. A refused one is skipped, so that the client gets to read the answer.
    async fn receive(&mut self) -> io::Result<Result<(Request, Reserved), Failure>> {
        let (patience, needs_login) = (self.riak.app.request_timeout, self.session.needs_login());
        let mut alarm = std::mem::take(&mut self.alarm);
        let head = alarm.within(if needs_login { patience } else { IDLE_MAX }, self.fill(HEAD_BYTES));
        head.await.ok_or(io::ErrorKind::TimedOut)??;
        self.alarm = alarm;

        // This protocol cannot announce a close. Riak's clients try another node after one, but not after a refusal.
        let node = &self.riak.app.core;
        if node.modules.draining.closes_connections() && node.is_stopping() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }

        let (length, code) = (self.input.get_u32() as usize, self.input.get_u8());
        let Some(bytes) = length.checked_sub(1).filter(|bytes| *bytes <= SKIPPED_BYTES_MAX) else {
            let _ = self
                .refuse(&Failure::invalid("this port speaks Riak's protocol buffers, and that is no frame"))
                .await;
            return Err(io::ErrorKind::InvalidData.into());
        };

        let max = request::bytes_max(code, self.riak.object_bytes_max);
        let room = match bytes {
            _ if needs_login && bytes > LOGIN_BYTES_MAX => Err(self.login_needed()),
            _ if bytes > max => {
                Err(Failure::invalid(format!("the request has {bytes} bytes: at most {max} are allowed")))
            }
            _ => self.riak.reserve(bytes).map_err(Failure::from),
        };
        let within = patience + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
        let room = match room {
            Ok(room) => room,
            Err(failure) => {
                return timeout(within, self.skip(bytes)).await.map_err(timed_out)?.map(|()| Err(failure));
            }
        };
        if self.input.len() < bytes {
            timeout(within, self.fill(bytes)).await.map_err(timed_out)??;
        }

        Ok(Request::decode(code, self.take_input(bytes)).map(|request| (request, room)))
    }

    /// Copies a small request, so that a stored value does not keep the buffer alive. A large one takes it along.
    fn take_input(&mut self, bytes: usize) -> Bytes {
        if bytes >= BUFFER_BYTES {
            let message = self.input.split_to(bytes).freeze();
            self.input = BytesMut::from(&self.input[..]);
            return message;
        }

        let message = Bytes::copy_from_slice(&self.input[..bytes]);
        self.input.advance(bytes);
        if self.input.is_empty() {
            // Go back to the start of the buffer, which is in the processor's cache.
            let _ = self.input.try_reclaim(self.input.capacity() + 1);
        }
        message
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (stream, within) =
            (self.session.stream(), Duration::from_secs((bytes.len() / BYTES_PER_SECOND_MIN) as u64));
        let written = async {
            stream.write_all(bytes).await?;
            stream.flush().await
        };
        self.alarm.within(STALLED_AFTER + within, written).await.ok_or(io::ErrorKind::TimedOut)?
    }

    /// Sends a frame.
    async fn send(&mut self, code: u8, message: &impl Message) -> Result<(), Failure> {
        let frame = Frame::of(self.riak, code, message)?;
        self.write(&frame.bytes).await.map_err(|_| Failure::Closed)
    }

    /// Reports a failure to the client. An error means that the connection cannot go on.
    async fn refuse(&mut self, failure: &Failure) -> io::Result<()> {
        let frame = Frame::of_failure(self.riak, failure)?;
        self.write(&frame.bytes).await
    }

    /// Waits for the next part of a stream. The stream ends if the node stops, or if the login is no longer valid.
    async fn next_part<T, E>(&self, part: impl Future<Output = Result<T, E>>) -> Result<(T, Caller), Failure>
    where
        Failure: From<E>,
    {
        let part = tokio::select! {
            part = part => part?,
            () = self.riak.closing() => return Err(Failure::refused(&Refusal::Stopping)),
        };
        Ok((part, self.session.caller().await?))
    }

    fn login_needed(&self) -> Failure {
        Failure::invalid(match self.session.is_encrypted() {
            true => "Security is enabled, please authenticate first",
            false => "Security is enabled, please STARTTLS first",
        })
    }

    async fn serve_one(&mut self) -> io::Result<()> {
        let served = match self.receive().await? {
            Err(failure) => Err(failure),
            Ok((Request::StartTls, _)) => self.start_tls().await,
            Ok((Request::Login(login), _)) => match self.session.log_in(&login.user, &login.password).await {
                Ok(()) => self.send(254, &()).await,
                Err(problem) => Err(Failure::invalid(format!("Authentication failed: {}", problem.detail()))),
            },
            Ok(_) if self.session.needs_login() => Err(self.login_needed()),
            Ok(first) if first.0.is_keyed() && self.has_keyed_request() => {
                return Box::pin(self.serve_group(first)).await;
            }
            Ok((request, _room)) => return self.admit(request).await,
        };
        if let Err(failure) = served { self.refuse(&failure).await } else { Ok(()) }
    }

    async fn start_tls(&mut self) -> Result<(), Failure> {
        // Bytes that came before the handshake must not count as encrypted.
        if self.session.is_encrypted() || !self.input.is_empty() {
            return Err(Failure::invalid(
                "STARTTLS is allowed once, and the handshake must wait for its answer",
            ));
        }
        if !self.session.expect_tls() {
            return Err(Failure::invalid("Security not enabled; STARTTLS not allowed."));
        }
        self.send(255, &()).await
    }

    async fn admit(&mut self, request: Request) -> io::Result<()> {
        let (module, verb, begun) = (request.module(), request.verb(), self.riak.app.core.clock.moment());
        let admitted = self.session.admit().await;
        let served = match &admitted {
            Ok(admitted) => self.dispatch(request, admitted.caller()).await,
            Err(problem) => Err(problem.clone().into()),
        };

        let outcome = if let Err(Failure::Told(outcome, _)) = &served { *outcome } else { Outcome::Done };
        self.session.note(module, verb, outcome, begun);
        if let Err(failure) = served { self.refuse(&failure).await } else { Ok(()) }
    }

    async fn dispatch(&mut self, request: Request, caller: &Caller) -> Result<(), Failure> {
        if !request.is_keyed() {
            // Their futures are large, and each connection would have room for them.
            return Box::pin(self.dispatch_others(request, caller)).await;
        }

        let frame = keyed::answer(self.riak, caller, request).await?;
        self.write(&frame.bytes).await.map_err(|_| Failure::Closed)
    }

    /// The numbers are the codes of the answers.
    async fn dispatch_others(&mut self, request: Request, caller: &Caller) -> Result<(), Failure> {
        let riak = self.riak;
        match request {
            Request::Ping => self.send(2, &()).await,
            Request::GetClientId => self.send(4, &messages::ClientId { id: self.client_id.clone() }).await,
            Request::SetClientId(given) => {
                self.client_id = given.id;
                self.send(6, &()).await
            }
            Request::GetServerInfo => {
                let (node, version) = (riak.app.core.name.to_string().into(), RIAK_VERSION.into());
                self.send(8, &messages::ServerInfo { node, version }).await
            }
            Request::ListBuckets(list) => lists::buckets(self, caller, list).await,
            Request::ListKeys(list) => lists::keys(self, caller, list).await,
            Request::GetBucket(bucket) => self.send(20, &props::of_bucket(riak, caller, bucket)?).await,
            Request::SetBucket(set) => self.send(22, &props::set_bucket(riak, caller, *set).await?).await,
            Request::ResetBucket(bucket) => {
                self.send(30, &props::reset_bucket(riak, caller, bucket).await?).await
            }
            Request::GetType(of) => self.send(20, &props::of_type(riak, caller, *of)?).await,
            Request::SetType(set) => self.send(22, &props::set_type(riak, caller, *set).await?).await,
            Request::Job(job) => lists::job(self, caller, job).await,
            Request::Query(query) => lists::query(self, caller, *query).await,
            Request::GetPreflist(get) => self.send(34, &objects::preflist(riak, caller, get)?).await,
            Request::Search(asked) => self.send(28, &search::find(riak, caller, *asked).await?).await,
            Request::GetIndex(named) => self.send(55, &search::indexes(riak, caller, named)?).await,
            Request::PutIndex(put) => self.send(12, &search::put_index(riak, caller, put).await?).await,
            Request::DeleteIndex(named) => {
                self.send(14, &search::delete_index(riak, caller, named).await?).await
            }
            Request::GetSchema(named) => self.send(59, &search::schema(riak, caller, named)?).await,
            Request::PutSchema(put) => self.send(12, &search::put_schema(riak, caller, put).await?).await,
            _ => Err(Failure::invalid("the request is out of place")),
        }
    }
}
