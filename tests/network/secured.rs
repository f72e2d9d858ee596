//! Encrypted connections: which peers are accepted, which reasons refused peers get, and the switch from unencrypted
//! connections without a lost request.

use crate::fixtures::{
    ECHO, Event, KEEP, Node, Stranger, eventually, id, meet, on_each_placement, quick, run, start, start_over,
};
use ringwork_core::wire::frame::FrameKind;
use ringwork_core::wire::handshake::{Purpose, RefusalReason, Refused};
use ringwork_runtime::net::authority::{Authority, Issued};
use ringwork_runtime::net::certificates::{AUTHORITY_FILE, CERTIFICATE_FILE, Certificates, KEY_FILE};
use ringwork_runtime::net::{Channel, Transport};
use ringwork_runtime::platform::spawner::Placement;
use ringwork_runtime::platform::time::Clock;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

fn now() -> Duration {
    Duration::from_millis(Clock::system().wall_ms())
}

struct Cluster {
    created: Issued,
    authority: Authority,
}

impl Cluster {
    fn new(name: &str) -> Self {
        let created = Authority::create(name, now()).unwrap();
        let authority = Authority::open(&created.certificate, &created.key).unwrap();
        Self { created, authority }
    }

    fn put(&self, directory: &Path, issued: &Issued) {
        for (name, text) in [
            (AUTHORITY_FILE, &self.created.certificate),
            (KEY_FILE, &issued.key),
            (CERTIFICATE_FILE, &issued.certificate),
        ] {
            std::fs::write(directory.join(name), text).unwrap();
            let mode = std::fs::Permissions::from_mode(0o600);
            std::fs::set_permissions(directory.join(name), mode).unwrap();
        }
    }

    fn for_node(&self, number: u8) -> Issued {
        self.authority.for_node(&format!("n{number}"), &[], now(), 1).unwrap()
    }
}

/// A node with these certificates, or none, in a directory of its own.
fn start_secured(number: u8, placement: Placement, files: Option<(&Cluster, &Issued)>) -> (Node, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    if let Some((cluster, issued)) = files {
        cluster.put(directory.path(), issued);
    }
    let transport = Transport::secured(Certificates::open(directory.path()).unwrap());
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    (start_over(number, placement, quick(), listen, transport), directory)
}

fn certificates(node: &Node) -> &Arc<Certificates> {
    node.network.certificates().unwrap()
}

#[test]
fn nodes_with_certificates_talk_encrypted_and_large_messages_pass() {
    on_each_placement(async |placement| {
        let cluster = Cluster::new("shop");
        let (a, _a) = start_secured(1, placement, Some((&cluster, &cluster.for_node(1))));
        let (b, _b) = start_secured(2, placement, Some((&cluster, &cluster.for_node(2))));
        [&a, &b].iter().for_each(|node| certificates(node).require(true));
        meet(&[&a, &b]).await;
        assert!(a.network.is_encrypted(id(2)) && b.network.is_encrypted(id(1)));
        let large: Vec<u8> = (0..6_000_000_u32).map(|number| (number % 251) as u8).collect();
        for channel in Channel::ALL {
            assert_eq!(a.echo(2, channel, b"hello").await.unwrap(), b"hello");
            assert_eq!(b.echo(1, channel, &large).await.unwrap(), large);
        }
        a.stop().await;
        b.stop().await;
    });
}

#[test]
fn open_connections_are_replaced_by_encrypted_ones_without_a_lost_request() {
    on_each_placement(async |placement| {
        let cluster = Cluster::new("shop");
        let (a, a_files) = start_secured(1, placement, None);
        let (b, b_files) = start_secured(2, placement, None);
        meet(&[&a, &b]).await;
        assert!(!a.network.is_encrypted(id(2)));
        let (sender, reply) = tokio::sync::oneshot::channel();
        let within = Duration::from_secs(60);
        a.network
            .request(
                id(2),
                Channel::Request,
                KEEP,
                5,
                within,
                |_| Ok(()),
                move |reply| drop(sender.send(reply)),
            )
            .unwrap();
        eventually("it is asked", async || !b.stand.kept.lock().unwrap().is_empty()).await;

        // Only the first node has a certificate, so the unencrypted connections stay.
        cluster.put(a_files.path(), &cluster.for_node(1));
        assert_eq!(certificates(&a).read_again(), Ok(true));
        let refused = b.telemetry.handshakes_refused.value();
        a.network.renew_connections();
        eventually("both are refused", async || b.telemetry.handshakes_refused.value() >= refused + 2).await;
        // The thread that dials reads these replies. By the second one it has seen its attempts fail.
        for _ in 0..2 {
            a.echo(2, Channel::Control, b"x").await.unwrap();
        }
        assert!(a.connected_to(2) && !a.network.is_encrypted(id(2)));
        cluster.put(b_files.path(), &cluster.for_node(2));
        assert_eq!(certificates(&b).read_again(), Ok(true));
        for node in [&a, &b] {
            node.network.renew_connections();
        }
        eventually("both are encrypted", async || {
            a.network.is_encrypted(id(2)) && b.network.is_encrypted(id(1))
        })
        .await;

        let (_, respond) = b.stand.kept.lock().unwrap().pop().unwrap();
        respond.reply(1, |_| Ok(())).unwrap();
        assert!(reply.await.unwrap().is_ok(), "the reply comes over the old connection");
        for node in [&a, &b] {
            let lost = node.events().iter().any(|event| matches!(event, Event::Lost(..)));
            assert!(!lost, "{:?}", node.events());
            certificates(node).require(true);
            node.network.renew_connections();
        }
        assert_eq!(b.echo(1, Channel::Request, b"x").await.unwrap(), b"x");

        // A renewed certificate is used soon, too.
        cluster.put(a_files.path(), &cluster.for_node(1));
        assert_eq!(certificates(&a).read_again(), Ok(true));
        let opened = b.telemetry.links_opened.value();
        a.network.renew_connections();
        eventually("new connections", async || b.telemetry.links_opened.value() == opened + 2).await;
        assert!(a.connected_to(2));
        a.stop().await;
        b.stop().await;
    });
}

#[test]
fn a_peer_without_a_certificate_of_this_cluster_is_refused_with_the_reason() {
    run(async {
        let cluster = Cluster::new("shop");
        let (b, _b) = start_secured(2, Placement::Here, Some((&cluster, &cluster.for_node(2))));
        certificates(&b).require(true);

        let answer = Stranger::dial(&b).await.greet(&Stranger::hello(1, Purpose::Guest)).await;
        assert_eq!(answer.header.kind, FrameKind::Refused);
        let refused = Refused::read(&answer.body);
        assert_eq!(refused.reason, RefusalReason::Certificate);
        assert!(refused.text.contains("ringwork cert") && !refused.text.contains("n2"), "{refused}");

        let foreign = Cluster::new("shop");
        let yesterday = now() - Duration::from_secs(2 * 86_400);
        let expired = cluster.authority.for_node("n1", &[], yesterday, 1).unwrap();
        let other_name = cluster.for_node(7);
        // The same authority signs for another cluster.
        let Issued { certificate, key } = &cluster.created;
        let lab = Cluster {
            authority: Authority::open(certificate, key).unwrap().signing_for("lab"),
            created: Issued { certificate: certificate.clone(), key: key.clone() },
        };
        for (files, seen_by_b, seen_by_a) in [
            ((&foreign, foreign.for_node(1)), "broke off", "not signed by an authority"),
            ((&cluster, expired), "certificate has expired", "CertificateExpired"),
            ((&lab, lab.for_node(1)), "ringwork://lab/node/n1", "lab"),
            ((&cluster, other_name), "for node n7", "for node n7"),
        ] {
            let (a, _a) = start_secured(1, Placement::Here, Some((files.0, &files.1)));
            a.network.set_peers(vec![b.spec()]);
            b.saw(seen_by_b, |event| matches!(event, Event::Refused(why) if why.contains(seen_by_b))).await;
            eventually(seen_by_a, async || {
                a.network.last_failure(id(2), Channel::Control).is_some_and(|why| why.contains(seen_by_a))
            })
            .await;
            assert!(!a.connected_to(2) && b.telemetry.links_opened.value() == 0);
            // A guest is refused for the same reasons, except for its name.
            let asked = a
                .network
                .call_address(&b.spec().address, ECHO, 1, Duration::from_secs(5), "who is there?".into())
                .await;
            assert_eq!(asked.is_ok(), seen_by_a.contains("n7"), "{asked:?}");
            a.stop().await;
        }
        // A node without certificates is refused too.
        let a = start(1, Placement::Here, quick());
        a.network.set_peers(vec![b.spec()]);
        eventually("it knows why", async || {
            let why = a.network.last_failure(id(2), Channel::Control);
            why.is_some_and(|why| why.contains("encrypted connections only"))
        })
        .await;
        a.stop().await;
        b.stop().await;
    });
}
