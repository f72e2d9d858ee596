//! A node rejects cluster messages from a later release with an error that names the version.

use bytes::BytesMut;
use ringwork_core::ids::{Boot, ClusterId, NodeId};
use ringwork_core::limits::FRAME_BYTES_MAX;
use ringwork_core::ring::RingSize;
use ringwork_core::wire::frame::{Frame, FrameDecoder, FrameHeader, FrameKind, encode_into};
use ringwork_core::wire::handshake::{Hello, MAGIC, Purpose};
use ringwork_runtime::net::families;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::wait::{PATIENCE, wait_until};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// A non-member peer on a raw socket.
struct Guest {
    socket: TcpStream,
    read: BytesMut,
}

impl Guest {
    fn greet(node: SocketAddr) -> Self {
        let socket = TcpStream::connect(node).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut guest = Self { socket, read: BytesMut::new() };
        let hello = Hello {
            protocol_min: 1,
            protocol_max: 1,
            cluster: ClusterId([7; 16]),
            ring_size: RingSize::try_from(64).unwrap(),
            node: NodeId([9; 16]),
            name: "guest".to_owned(),
            boot: Boot(1),
            whom: None,
            purpose: Purpose::Guest,
            features: 0,
        };
        let mut out = MAGIC.to_vec();
        hello.append_to(&mut out).unwrap();
        guest.socket.write_all(&out).unwrap();
        let mut magic = [0; MAGIC.len()];
        guest.socket.read_exact(&mut magic).unwrap();
        assert_eq!(magic, MAGIC);
        assert_eq!(guest.frame().header.kind, FrameKind::Welcome);
        guest
    }

    fn frame(&mut self) -> Frame {
        loop {
            let decoder = FrameDecoder::new(FRAME_BYTES_MAX);
            match decoder.decode(&mut self.read).unwrap() {
                Some(frame) if frame.header.kind == FrameKind::Ping => {}
                Some(frame) => return frame,
                None => {
                    let mut bytes = [0; 4096];
                    let count = self.socket.read(&mut bytes).unwrap();
                    assert!(count > 0, "it hung up");
                    self.read.extend_from_slice(&bytes[..count]);
                }
            }
        }
    }

    /// Sends a request with the given body version and returns the reply.
    fn ask(&mut self, family: u16, version: u16) -> Frame {
        let header =
            FrameHeader { kind: FrameKind::Request, family, version, request: 5, remaining_ms: 10_000 };
        let mut out = Vec::new();
        encode_into(&mut out, &header, |out| {
            out.extend_from_slice(b"in another layout");
            Ok(())
        })
        .unwrap();
        self.socket.write_all(&out).unwrap();
        self.frame()
    }
}

#[test]
fn a_message_of_a_later_release_is_refused_with_its_version() {
    let cluster = Cluster::apart(1, &["cluster.ring_size=8"]);
    for family in [families::JOIN, families::INTRODUCTION] {
        let answer = Guest::greet(cluster.launches[0].cluster).ask(family, 999);
        let said = String::from_utf8_lossy(&answer.body);
        assert_eq!((answer.header.kind, answer.header.version), (FrameKind::Reply, families::VERSION));
        assert!(said.contains("version 999") && said.contains("Upgrade"), "{said}");
        // A malformed body of the current version is rejected without mention of the version.
        let answer = Guest::greet(cluster.launches[0].cluster).ask(family, families::VERSION);
        assert!(!String::from_utf8_lossy(&answer.body).contains("version"));
    }
    let answer = Guest::greet(cluster.launches[0].cluster).ask(families::VNODE, 999);
    assert_eq!(answer.header.kind, FrameKind::Dropped, "guests get no more than before");
    let is_refusal = |line: &str| line.contains("does not know its version") && line.contains("999");
    wait_until("the refusal is logged", || cluster.node(0).log().lines().any(is_refusal));
}
