//! The least that a client of each system has to do: encode requests, and check their answers.

use crate::login::{Login, USER};
use serde_json::json;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// How a system is spoken to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Http,
    /// HTTP, with all operations of a round trip in one request.
    HttpBatch,
    Protobuf,
    Redis,
    Nats,
    /// gRPC, as etcd's own client speaks it.
    Etcd,
    /// With one prepared statement for each connection.
    Postgres,
}

/// What is asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    Append,
    /// Reads 20 messages.
    Page,
    Put,
    /// Reads from one copy.
    Get,
    /// Replaces the text of an entity.
    Call,
    CallOneKey,
    /// The same with an idempotency key.
    CallOnce,
    /// Calls a method that only reads.
    Read,
    /// The same, with an index over the text.
    IndexedCall,
    /// Reads 50 entries of that index.
    IndexPage,
    /// Calls this key and method of an entity with collections.
    List(&'static str, &'static str),
    /// Has one entity send a message to another.
    Transfer,
    /// Sends an actor an `at_all` message, an `at_first` message, or a read.
    ActorAppend,
    ActorReplace,
    ActorRead,
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// One connection.
pub struct Client {
    protocol: Protocol,
    stream: BufReader<Box<dyn Stream>>,
    /// The line of the HTTP header with the token, or nothing.
    authorization: String,
    /// The last line or body that was read.
    input: Vec<u8>,
    output: Vec<u8>,
    /// Tells apart the connections and requests of NATS, because several replicas may answer a get.
    inbox: (u16, u64),
}

/// Codes of Riak's messages.
const AUTHENTICATE: u8 = 253;
const START_TLS: u8 = 255;

fn protobuf_field(output: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    debug_assert!(bytes.len() < 128, "the length has one byte");
    output.extend([number << 3 | 2, bytes.len() as u8]);
    output.extend(bytes);
}

fn redis_command(output: &mut Vec<u8>, words: &[&str]) -> io::Result<()> {
    write!(output, "*{}\r\n", words.len())?;
    words.iter().try_for_each(|word| write!(output, "${}\r\n{word}\r\n", word.len()))
}

/// The first message of a connection has no kind.
fn postgres_message(output: &mut Vec<u8>, kind: &[u8], parts: &[&[u8]]) {
    let body = parts.concat();
    output.extend(kind.iter().chain(&(body.len() as u32 + 4).to_be_bytes()).chain(&body));
}

/// Kinds of HTTP/2 frames, and flags.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_OR_ACK: u8 = 1;
const END_HEADERS: u8 = 4;

fn http2_frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    output.extend(&(payload.len() as u32).to_be_bytes()[1..]);
    output.extend([kind, flags].iter().chain(&stream.to_be_bytes()).chain(payload));
}

impl Client {
    /// Connects.
    pub async fn connect(protocol: Protocol, address: SocketAddr) -> io::Result<Self> {
        Self::log_in(protocol, address, None).await
    }

    pub async fn log_in(protocol: Protocol, address: SocketAddr, login: Option<&Login>) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let inbox = (stream.local_addr()?.port(), 0);
        let mut client = Self {
            protocol,
            stream: BufReader::new(Box::new(stream)),
            authorization: String::new(),
            input: Vec::new(),
            output: Vec::new(),
            inbox,
        };

        if let Some(login) = login {
            client = client.secure(address, login).await?;
        }

        if protocol == Protocol::Nats {
            let token = login.map(|login| &login.token);
            let options =
                json!({"verbose": false, "headers": true, "no_responders": true, "auth_token": token});
            write!(client.output, "CONNECT {options}\r\nSUB inbox.{}.* 1\r\nPING\r\n", inbox.0)?;
            client.flush().await?;
            while client.line().await? != "PONG" {}
        }
        if protocol == Protocol::Etcd {
            client.output.extend(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
            http2_frame(&mut client.output, SETTINGS, 0, 0, &[]);
            http2_frame(&mut client.output, WINDOW_UPDATE, 0, 0, &(1u32 << 30).to_be_bytes());
        }
        if protocol == Protocol::Postgres {
            postgres_message(&mut client.output, b"", &[&[0, 3, 0, 0], b"user\0postgres\0\0"]);
            client.postgres_answer().await?;
        }
        Ok(client)
    }

    async fn secure(mut self, address: SocketAddr, Login { token, tls, .. }: &Login) -> io::Result<Self> {
        if let Some(tls) = tls {
            match self.protocol {
                Protocol::Nats => drop(self.line().await?),
                Protocol::Protobuf => self.protobuf_step(&[START_TLS], START_TLS).await?,
                _ => {}
            }

            let mut config = (**tls.config()).clone();
            config.alpn_protocols.extend((self.protocol == Protocol::Etcd).then(|| b"h2".to_vec()));
            let tls = TlsConnector::from(Arc::new(config));
            self.stream =
                BufReader::new(Box::new(tls.connect(address.ip().into(), self.stream.into_inner()).await?));
        }

        match self.protocol {
            Protocol::Protobuf => {
                let mut frame = vec![AUTHENTICATE];
                protobuf_field(&mut frame, 1, USER.as_bytes());
                protobuf_field(&mut frame, 2, token.as_bytes());
                self.protobuf_step(&frame, AUTHENTICATE + 1).await?;
            }
            Protocol::Redis => {
                redis_command(&mut self.output, &["AUTH", token])?;
                self.flush().await?;
                let is_accepted = self.line().await? == "+OK";
                self.must(is_accepted)?;
            }
            _ => self.authorization = format!("authorization: Bearer {token}\r\n"),
        }
        Ok(self)
    }

    async fn protobuf_step(&mut self, frame: &[u8], answer: u8) -> io::Result<()> {
        self.output.extend((frame.len() as u32).to_be_bytes().iter().chain(frame));
        self.flush().await?;
        let length = self.stream.read_u32().await? as usize;
        let is_answer = self.body(length).await? == [answer];
        self.must(is_answer)
    }

    async fn postgres_answer(&mut self) -> io::Result<()> {
        self.flush().await?;
        loop {
            let (kind, bytes) = (self.stream.read_u8().await?, self.stream.read_u32().await?);
            self.body(bytes as usize - 4).await?;
            self.must(kind != b'E' && self.input != b"UPDATE 0\0")?;
            if kind == b'Z' {
                return Ok(());
            }
        }
    }

    async fn postgres(&mut self, work: Work, entries: &[(String, String)]) -> io::Result<()> {
        if std::mem::replace(&mut self.inbox.1, 1) == 0 {
            let two_texts = [0, 2, 0, 0, 0, 25, 0, 0, 0, 25];
            postgres_message(
                &mut self.output,
                b"P",
                &[b"s\0", super::postgres::statement(work).as_bytes(), &[0], &two_texts],
            );
        }
        for (key, value) in entries {
            let [key, value] =
                [key, value].map(|text| [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat());
            postgres_message(&mut self.output, b"B", &[b"\0s\0", &[0, 0, 0, 2], &key, &value, &[0, 0]]);
            postgres_message(&mut self.output, b"E", &[&[0; 5]]);
            postgres_message(&mut self.output, b"S", &[]);
            self.postgres_answer().await?;
        }
        Ok(())
    }

    /// Sends one request over HTTP, which must succeed.
    pub async fn post(&mut self, path: &str, body: &str) -> io::Result<()> {
        self.http_request(format_args!("POST {path}"), body)?;
        self.flush().await?;
        self.http_answer().await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.output).await?;
        self.output.clear();
        self.stream.flush().await
    }

    async fn line(&mut self) -> io::Result<&str> {
        self.input.clear();
        if self.stream.read_until(b'\n', &mut self.input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        std::str::from_utf8(self.input.trim_ascii_end()).map_err(io::Error::other)
    }

    async fn body(&mut self, bytes: usize) -> io::Result<&[u8]> {
        self.input.resize(bytes, 0);
        self.stream.read_exact(&mut self.input).await?;
        Ok(&self.input)
    }

    fn must(&self, holds: bool) -> io::Result<()> {
        let wrong = || format!("{:?} answers {}", self.protocol, String::from_utf8_lossy(&self.input));
        if holds { Ok(()) } else { Err(io::Error::other(wrong())) }
    }

    /// Sends an operation for each key at once, and waits for all answers.
    pub async fn round_trip(&mut self, work: Work, entries: &[(String, String)]) -> io::Result<()> {
        match self.protocol {
            Protocol::Http => self.http(work, entries).await,
            Protocol::HttpBatch => self.http_batch(entries).await,
            Protocol::Protobuf => self.protobuf(work, entries).await,
            Protocol::Etcd => self.etcd(work, entries).await,
            Protocol::Postgres => self.postgres(work, entries).await,
            Protocol::Redis => self.redis(work, entries).await,
            Protocol::Nats => {
                let subject = |key| match work {
                    Work::Append => format!("chat.{key}"),
                    Work::Page | Work::Get => format!("$JS.API.DIRECT.GET.kv.kv.{key}"),
                    _ => format!("kv.{key}"),
                };
                let payload = |value| if work == Work::Get { "" } else { value };
                self.nats(entries.iter().map(|(key, value)| (subject(key), payload(value)))).await
            }
        }
    }

    fn http_request(&mut self, target: std::fmt::Arguments<'_>, body: &str) -> io::Result<()> {
        self.http_head(target)?;
        self.http_body(body)
    }

    fn http_head(&mut self, target: std::fmt::Arguments<'_>) -> io::Result<()> {
        write!(self.output, "{target} HTTP/1.1\r\nhost: n\r\n{}", self.authorization)
    }

    fn http_body(&mut self, body: &str) -> io::Result<()> {
        if !body.is_empty() {
            write!(self.output, "content-type: application/json\r\ncontent-length: {}\r\n", body.len())?;
        }
        write!(self.output, "\r\n{body}")
    }

    async fn http_answer(&mut self) -> io::Result<()> {
        let (is_success, mut length) = (self.line().await?.starts_with("HTTP/1.1 2"), 0);
        while let Some((name, value)) = self.line().await?.split_once(": ") {
            if name == "content-length" {
                length = value.parse().map_err(io::Error::other)?;
            }
        }
        self.body(length).await?;
        self.must(is_success)
    }

    async fn http(&mut self, work: Work, entries: &[(String, String)]) -> io::Result<()> {
        for (key, value) in entries {
            let text = || format!(r#"{{"text":"{value}"}}"#);
            match work {
                Work::Append => self.http_request(format_args!("POST /chat/users/{key}/messages"), &text()),
                Work::Call | Work::CallOneKey => {
                    self.http_request(format_args!("POST /probes/{key}/put"), &text())
                }
                Work::CallOnce => {
                    self.http_head(format_args!("POST /probes/{key}/put"))?;
                    write!(self.output, "idempotency-key: {value:.28}\r\n")?;
                    self.http_body(&text())
                }
                Work::Read => self.http_request(format_args!("GET /probes/{key}/count"), ""),
                Work::IndexedCall => self.http_request(format_args!("POST /notes/{key}/put"), &text()),
                Work::IndexPage => {
                    self.http_request(format_args!("GET /notes/by_start?limit=50&from={value:.16}"), "")
                }
                Work::List(key, method) => {
                    self.http_request(format_args!("POST /lists/{key}/{method}"), &text())
                }
                Work::Transfer => self.http_request(
                    format_args!("POST /accounts/sender/transfer"),
                    r#"{"to":"receiver","cents":1}"#,
                ),
                Work::ActorAppend => self.http_request(format_args!("POST /logs/{key}"), &text()),
                Work::ActorReplace => self.http_request(format_args!("PUT /notes/{key}"), &text()),
                Work::ActorRead => self.http_request(format_args!("GET /notes/{key}"), ""),
                Work::Page => self.http_request(format_args!("GET /chat/users/{key}/messages?limit=20"), ""),
                Work::Put => self.http_request(format_args!("PUT /buckets/b/keys/{key}"), value),
                Work::Get => self.http_request(format_args!("GET /buckets/b/keys/{key}?r=1"), ""),
            }?;
        }
        self.flush().await?;

        for _ in entries {
            self.http_answer().await?;
        }
        Ok(())
    }

    async fn http_batch(&mut self, entries: &[(String, String)]) -> io::Result<()> {
        let messages: Vec<_> =
            entries.iter().map(|(key, value)| format!(r#"{{"user":"{key}","text":"{value}"}}"#)).collect();
        self.http_request(
            format_args!("POST /chat/messages"),
            &format!(r#"{{"messages":[{}]}}"#, messages.join(",")),
        )?;
        self.flush().await?;

        self.http_answer().await?;
        self.must(self.input.starts_with(br#"{"failed":0,"#))
    }

    async fn protobuf(&mut self, work: Work, entries: &[(String, String)]) -> io::Result<()> {
        let code = if work == Work::Put { 11 } else { 9 };
        for (key, value) in entries {
            let (mut frame, mut content) = (vec![code], Vec::new());
            protobuf_field(&mut frame, 1, b"b");
            protobuf_field(&mut frame, 2, key.as_bytes());
            if work == Work::Put {
                protobuf_field(&mut content, 1, value.as_bytes());
                protobuf_field(&mut frame, 4, &content);
            } else {
                // r = 1
                frame.extend([3 << 3, 1]);
            }
            self.output.extend((frame.len() as u32).to_be_bytes().into_iter().chain(frame));
        }
        self.flush().await?;

        for _ in entries {
            let length = self.stream.read_u32().await? as usize;
            let is_answer = self.body(length).await?.first() == Some(&(code + 1));
            self.must(is_answer && (work == Work::Put || length > 1))?;
        }
        Ok(())
    }

    async fn redis(&mut self, work: Work, entries: &[(String, String)]) -> io::Result<()> {
        for (key, value) in entries {
            let log = format!("log:{key}");
            match work {
                Work::Append => redis_command(&mut self.output, &["XADD", &log, "*", "text", value]),
                Work::Page => redis_command(&mut self.output, &["XRANGE", &log, "-", "+", "COUNT", "20"]),
                Work::Get => redis_command(&mut self.output, &["GET", key]),
                _ => redis_command(&mut self.output, &["SET", key, value]),
            }?;
        }
        // One wait for a second copy covers all writes before it.
        let waits = matches!(work, Work::Append | Work::Put);
        if waits {
            redis_command(&mut self.output, &["WAIT", "1", "10000"])?;
        }
        self.flush().await?;

        let mut values_left = entries.len() + usize::from(waits);
        while values_left > 0 {
            values_left -= 1;
            let line = self.line().await?;
            match (line.bytes().next(), line.get(1..).and_then(|rest| rest.parse::<usize>().ok())) {
                (Some(b'*'), Some(count)) => values_left += count,
                (Some(b'$'), Some(bytes)) => drop(self.body(bytes + 2).await?),
                (Some(b'+'), _) | (Some(b':'), Some(1..)) => {}
                _ => self.must(false)?,
            }
        }
        Ok(())
    }

    /// Publishes to these subjects, and waits for a reply to each.
    pub async fn nats(&mut self, requests: impl Iterator<Item = (String, &str)>) -> io::Result<()> {
        let mut open = Vec::new();
        for (subject, payload) in requests {
            self.inbox.1 += 1;
            let inbox = format!("inbox.{}.{}", self.inbox.0, self.inbox.1);
            write!(self.output, "PUB {subject} {inbox} {}\r\n{payload}\r\n", payload.len())?;
            open.push(inbox);
        }
        self.flush().await?;

        while !open.is_empty() {
            let words: Vec<&str> = self.line().await?.split(' ').collect();
            match words.as_slice() {
                ["MSG" | "HMSG", inbox, .., bytes] => {
                    let bytes: usize = bytes.parse().map_err(io::Error::other)?;
                    open.retain(|waiting| waiting != inbox);
                    let body = self.body(bytes + 2).await?;
                    let has_failed =
                        body.starts_with(b"NATS/1.0 ") || body.windows(7).any(|text| text == b"\"error\"");
                    self.must(!has_failed)?;
                }
                ["PING"] => self.stream.write_all(b"PONG\r\n").await?,
                ["INFO", ..] => {}
                _ => self.must(false)?,
            }
        }
        Ok(())
    }

    /// A connection does only one kind of work. Reads are linearizable, which is etcd's default.
    async fn etcd(&mut self, work: Work, entries: &[(String, String)]) -> io::Result<()> {
        let first: &[u8] = match work {
            Work::Read => b"\x83\x86\x44\x16/etcdserverpb.KV/Range\x41\x01n\x5f\x10application/grpc",
            _ => b"\x83\x86\x44\x14/etcdserverpb.KV/Put\x41\x01n\x5f\x10application/grpc",
        };

        for (key, value) in entries {
            let stream = 2 * self.inbox.1 as u32 + 1;
            self.inbox.1 += 1;
            // The first request adds its three headers to the connection's table. The others refer to them.
            let headers: &[u8] = if stream == 1 { first } else { b"\x83\x86\xc0\xbf\xbe" };

            // The fifth byte is the length of the rest.
            let mut message = vec![0; 5];
            protobuf_field(&mut message, 1, key.as_bytes());
            if work != Work::Read {
                protobuf_field(&mut message, 2, value.as_bytes());
            }
            message[4] = (message.len() - 5) as u8;
            http2_frame(&mut self.output, HEADERS, END_HEADERS, stream, headers);
            http2_frame(&mut self.output, DATA, END_OR_ACK, stream, &message);
            self.flush().await?;

            // An error has no data. Acknowledgements go with the next request.
            let mut has_data = false;
            loop {
                let mut head = [0; 9];
                self.stream.read_exact(&mut head).await?;
                self.body(u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize).await?;
                match (head[3], head[4] & END_OR_ACK) {
                    (DATA, _) => has_data = true,
                    (HEADERS, END_OR_ACK) => break self.must(has_data)?,
                    (SETTINGS, 0) => http2_frame(&mut self.output, SETTINGS, END_OR_ACK, 0, &[]),
                    (PING, 0) => http2_frame(&mut self.output, PING, END_OR_ACK, 0, &self.input),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}
