//! A minimal client of Riak's protocol buffers.

use crate::server::within;
use ringwork::settings::Settings;
use ringwork_test_support::address::own_address;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) const GET: u8 = 9;
pub(crate) const LOG_IN: u8 = 253;

/// Lets the node listen for the protocol, and returns the address.
pub(crate) fn enable(settings: &mut Settings) -> SocketAddr {
    let address = own_address();
    settings.module.insert("kv.pb_address".to_owned(), address.to_string().into());
    address
}

/// A request whose first two fields are short texts.
pub(crate) fn frame(code: u8, texts: [&str; 2]) -> Vec<u8> {
    let mut message = vec![code];
    for (number, text) in (1u8..).zip(texts) {
        message.extend([number << 3 | 2, text.len() as u8]);
        message.extend(text.bytes());
    }
    [&(message.len() as u32).to_be_bytes(), &message[..]].concat()
}

/// The next answer, which begins with its code.
pub(crate) async fn answer(stream: &mut TcpStream) -> Vec<u8> {
    let mut answer = vec![0; within("it answers", stream.read_u32()).await.unwrap() as usize];
    stream.read_exact(&mut answer).await.unwrap();
    answer
}

/// Sends a request, and returns whether it has succeeded.
pub(crate) async fn is_served(stream: &mut TcpStream, code: u8, texts: [&str; 2]) -> bool {
    stream.write_all(&frame(code, texts)).await.unwrap();
    answer(stream).await[0] == code + 1
}
