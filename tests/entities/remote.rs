//! The client for other processes, against a real node. tests/drills/box_office.py runs it through kills.

use futures_util::FutureExt;
use futures_util::future::join_all;
use ringwork::entities::*;
use ringwork::server::{Served, serve};
use ringwork::settings::{Override, Settings, Sources};
use ringwork_client::{Remote, RemoteEntities, RemoteError};
use ringwork_test_support::address::own_address;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

#[derive(PartialEq, Debug, Serialize, Deserialize)]
enum Shortage {
    Missing { cents: u64 },
}

#[derive(Default, Serialize, Deserialize)]
struct Purse {
    cents: u64,
}

#[ringwork::entity("purses", events)]
impl Purse {
    #[route]
    fn deposit(&mut self, context: &mut Context, cents: u64) -> u64 {
        self.cents += cents;
        context.publish(format!("line\n{cents}"));
        self.cents
    }

    #[route]
    fn withdraw(&mut self, cents: u64) -> Result<(), Shortage> {
        assert!(cents != 13, "as asked");
        self.cents =
            self.cents.checked_sub(cents).ok_or_else(|| Shortage::Missing { cents: cents - self.cents })?;
        Ok(())
    }

    #[route]
    fn echo(
        &self,
        context: &Context,
        text: Option<String>,
        list: Vec<String>,
        pair: (i8, Shortage),
    ) -> String {
        format!("{:?}", (context.key(), text, list, pair))
    }

    #[route]
    fn show(&self, value: serde_json::Value, timeout: Option<f64>) -> String {
        format!("{value} {timeout:?}")
    }

    #[route]
    async fn ponder(&self) -> u64 {
        tokio::time::sleep(Duration::from_secs(8)).await;
        self.cents
    }

    fn without_route(&self) {}
}

pub(crate) async fn serve_in(directory: &Path, modules: Modules) -> Served {
    let mut settings = Settings::default();
    settings.node.data_dir = directory.to_owned();
    settings.cluster.ring_size = 8;
    settings.http.address = own_address();
    settings.cluster.address = own_address();
    serve(&settings, modules).await.unwrap()
}

fn purses_at(addresses: &[SocketAddr]) -> RemoteEntities<Purse> {
    Remote::builder(addresses.iter().map(|address| format!("http://{address}/"))).build().unwrap().entities()
}

/// Passes each request on, and cuts the connection when the answer begins.
async fn losing_answers(node: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind(own_address()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let (mut answers, mut requests) = TcpStream::connect(node).await.unwrap().into_split();
            tokio::select! {
                _ = tokio::io::copy(&mut client, &mut requests) => {}
                _ = answers.read_u8() => {}
            }
            let _ = client.shutdown().await;
        }
    });
    address
}

#[actix_rt::test]
async fn calls_have_the_types_and_the_replies_of_their_methods() {
    let directory = tempfile::tempdir().unwrap();
    let node = serve_in(directory.path(), Modules::default().entity::<Purse>()).await;
    let purses = purses_at(&[node.address()]);

    let mut events = purses.follow("ann", None).await.unwrap();
    assert_eq!(tokio::spawn(purses.at("ann").deposit(5)).await.unwrap(), Ok(5));
    assert_eq!(purses.at("ann").withdraw(2).await, Ok(Ok(())));
    assert_eq!(purses.at("ann").withdraw(7).await, Ok(Err(Shortage::Missing { cents: 4 })));
    assert_eq!(events.next().await.unwrap().parse::<String>().unwrap(), "line\n5");

    for text in ["", "7", "null", "[1]", "a/b c+d%20&é\n\t?#", "{\"a\""] {
        for list in [vec![], vec![text.to_owned()], vec![text.to_owned(), "b".to_owned()]] {
            let key = format!(" {text}");
            let given = Some(text.to_owned()).filter(|_| list.len() != 2);
            let expected = format!("{:?}", (&key, &given, &list, (-1, Shortage::Missing { cents: 2 })));
            assert_eq!(
                purses.at(key).echo(given, list, (-1, Shortage::Missing { cents: 2 })).await,
                Ok(expected)
            );
        }
    }

    for value in [json!(12), json!("12"), json!("{}"), json!(null)] {
        assert_eq!(purses.at("a").show(value.clone(), Some(0.5)).await, Ok(format!("{value} Some(0.5)")));
    }
    assert!(matches!(purses.at("a").show(json!(1), Some(f64::NAN)).await, Err(RemoteError::Wrong(_))));
    assert!(matches!(purses.at("a").show(json!("a".repeat(70_000)), None).await, Err(RemoteError::Wrong(_))));
    assert!(matches!(purses.at("a").deposit(1).once(" a").await, Err(RemoteError::Wrong(_))));

    // A slow method is not given up when further attempts begin.
    assert_eq!(purses.at("ann").ponder().await, Ok(3));

    assert!(matches!(purses.at("ann").withdraw(13).await, Err(RemoteError::Rejected { status: 500, .. })));
    assert!(matches!(purses.at("ann").without_route().await, Err(RemoteError::Rejected { status: 404, .. })));
    assert!(matches!(purses.at("..").deposit(1).await, Err(RemoteError::Wrong(_))));
    assert!(matches!(purses.at("a").deposit(1).within(Duration::MAX).await, Err(RemoteError::Wrong(_))));
    assert!(Remote::builder(["n1:8098"]).build().is_err() && Remote::builder([""; 0]).build().is_err());
    node.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_lost_answer_is_unknown_and_its_repeat_takes_effect_once() {
    let directory = tempfile::tempdir().unwrap();
    let node = serve_in(directory.path(), Modules::default().entity::<Purse>()).await;
    let (dead, losing) = (own_address(), losing_answers(node.address()).await);
    assert_eq!(purses_at(&[node.address()]).at("ann").deposit(0).await, Ok(0));

    let briefly = Duration::from_secs(3);
    let refused = purses_at(&[dead]).at("ann").deposit(1).within(briefly).await;
    assert!(matches!(refused, Err(RemoteError::Refused(_))), "{refused:?}");

    // The refusal of the second node does not undo what the first one may have done.
    let unknown = purses_at(&[losing, dead]).at("ann").deposit(10).within(briefly).await;
    let Err(RemoteError::Unknown { idempotency_key, .. }) = unknown else { panic!("{unknown:?}") };
    assert_eq!(purses_at(&[node.address()]).at("ann").deposit(10).once(idempotency_key).await, Ok(10));

    // This one accepts connections, and never reads them.
    let hanging = std::net::TcpListener::bind(own_address()).unwrap();
    for _ in 0..3 {
        let purses = purses_at(&[hanging.local_addr().unwrap(), node.address()]);
        assert_eq!(purses.at("ann").deposit(0).await, Ok(10));
    }

    // Each new client begins at a random node.
    for count in 1..=20 {
        let purses = purses_at(&[losing, dead, node.address()]);
        assert_eq!(purses.at("ann").deposit(100).await, Ok(10 + 100 * count));
    }
    node.stop().await.unwrap();
}

#[actix_rt::test]
async fn a_call_that_is_dropped_moves_the_next_one_to_another_address() {
    let directory = tempfile::tempdir().unwrap();
    let node = serve_in(directory.path(), Modules::default().entity::<Purse>()).await;
    let hanging = [(); 3].map(|()| std::net::TcpListener::bind(own_address()).unwrap());
    let mut addresses = Vec::from_iter(hanging.iter().map(|listener| listener.local_addr().unwrap()));
    addresses.push(node.address());

    // Each new client begins at a random address. The caller gives up before the client would ask a second one.
    let clients = (0..10).map(async |_| {
        let purses = purses_at(&addresses);
        for _ in 0..30 {
            if tokio::time::timeout(Duration::from_secs(1), purses.at("ann").deposit(0)).await.is_ok() {
                return;
            }
        }
        panic!("all calls have gone to addresses that hang");
    });
    join_all(clients).await;
    node.stop().await.unwrap();
}

#[actix_rt::test]
async fn no_call_runs_in_another_cluster_that_has_taken_an_address_over() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let ours = serve_in(directories[0].path(), Modules::default().entity::<Purse>()).await;
    let theirs = serve_in(directories[1].path(), Modules::default().entity::<Purse>()).await;
    let traffic = [(); 2].map(|()| Arc::<Traffic>::default());
    let purses = purses_at(&join_all(traffic.iter().map(|it| counting(ours.address(), it.clone()))).await);

    // Each address serves a call while the other one hangs.
    for hanging in &traffic {
        hanging.hangs.store(true, SeqCst);
        assert_eq!(purses.at("ann").deposit(0).await, Ok(0));
        hanging.hangs.store(false, SeqCst);
    }

    ours.stop().await.unwrap();
    traffic[1].taken_over_by.set(theirs.address()).unwrap();
    let deposited = purses.at("ann").deposit(1).within(Duration::from_secs(3)).await;
    assert!(deposited.is_err(), "{deposited:?}");
    assert_eq!(purses_at(&[theirs.address()]).at("ann").deposit(0).await, Ok(0));
    theirs.stop().await.unwrap();
}

#[actix_rt::test]
async fn calls_move_to_another_listed_cluster_only_when_their_own_is_lost() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let east = serve_in(directories[0].path(), Modules::default().entity::<Purse>()).await;
    let west = serve_in(directories[1].path(), Modules::default().entity::<Purse>()).await;
    assert_eq!(purses_at(&[east.address()]).at("site").deposit(1).await, Ok(1));

    // A client begins at any address.
    let purses = loop {
        let purses = purses_at(&[east.address(), west.address(), west.address()]);
        if purses.at("site").deposit(0).await == Ok(1) {
            break purses;
        }
    };

    // After a dropped call, the next one begins at the second address, and meets two foreign ones in a row.
    let dropped_before_its_answer = purses.at("site").deposit(0).now_or_never();
    assert!(dropped_before_its_answer.is_none());
    assert_eq!(purses.at("ann").deposit(5).await, Ok(5));
    assert_eq!(purses.at("site").deposit(0).await, Ok(1));

    east.stop().await.unwrap();
    assert_eq!(purses.at("ann").deposit(0).await, Ok(0));
    west.stop().await.unwrap();
}

/// What a proxy has seen, and whether it still passes anything on.
#[derive(Default)]
struct Traffic {
    connections: AtomicUsize,
    by_leader: AtomicUsize,
    passed_on: AtomicUsize,
    hangs: AtomicBool,
    /// New connections go to this node instead.
    taken_over_by: OnceLock<SocketAddr>,
}

/// Counts the answers of a node by whether it leads their key.
async fn counting(node: SocketAddr, traffic: Arc<Traffic>) -> SocketAddr {
    async fn count(mut answers: OwnedReadHalf, mut client: OwnedWriteHalf, traffic: &Traffic) -> Option<()> {
        let mut bytes = vec![0; 4096];
        loop {
            let length = answers.read(&mut bytes).await.ok().filter(|length| *length > 0)?;
            if traffic.hangs.load(SeqCst) {
                return std::future::pending().await;
            }

            if let Some((_, rest)) =
                String::from_utf8_lossy(&bytes[..length]).split_once("ringwork-placement:")
            {
                let words = Vec::from_iter(rest.split_whitespace());
                (if words[1] == words[2] { &traffic.by_leader } else { &traffic.passed_on })
                    .fetch_add(1, SeqCst);
            }
            client.write_all(&bytes[..length]).await.ok()?;
        }
    }

    let listener = TcpListener::bind(own_address()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let traffic = traffic.clone();
            traffic.connections.fetch_add(1, SeqCst);

            tokio::spawn(async move {
                let (mut sent, client) = client.into_split();
                let Ok(node) = TcpStream::connect(traffic.taken_over_by.get().unwrap_or(&node)).await else {
                    return;
                };
                let (answers, mut requests) = node.into_split();
                tokio::select! {
                    _ = tokio::io::copy(&mut sent, &mut requests) => {}
                    _ = count(answers, client, &traffic) => {}
                }
            });
        }
    });
    address
}

async fn three_nodes(directory: &Path) -> Vec<Served> {
    let seeds = [(); 3].map(|()| own_address());
    let start = async |(number, address)| {
        let overrides = vec![Override::from_assignment("cluster.automatic=true").unwrap()];
        let mut settings = Settings::load(&Sources { overrides, ..Sources::default() }).unwrap().settings;
        settings.node.name = format!("n{number}");
        settings.node.data_dir = directory.join(&settings.node.name);
        settings.http.address = own_address();
        settings.cluster.address = address;
        settings.cluster.seeds = seeds.map(|seed| seed.to_string()).into();
        settings.cluster.ring_size = 12;

        let node = serve(&settings, Modules::default().entity::<Purse>()).await.unwrap();
        node.until_ready().await;
        node
    };
    join_all(seeds.into_iter().enumerate().map(start)).await
}

#[actix_rt::test]
async fn calls_go_to_the_leader_unless_its_address_hangs() {
    const KEYS: usize = 60;

    let directory = tempfile::tempdir().unwrap();
    let nodes = three_nodes(directory.path()).await;
    let traffic = [(); 3].map(|()| Arc::<Traffic>::default());
    let proxies = nodes.iter().zip(&traffic).map(|(node, traffic)| counting(node.address(), traffic.clone()));
    let purses = purses_at(&join_all(proxies).await);

    let mut cents = 0;
    let mut deposit_in_all = async || {
        cents += 1;
        for key in 0..KEYS {
            assert_eq!(purses.at(key.to_string()).deposit(1).await, Ok(cents));
        }
    };

    // The leaders of a new cluster still move.
    for round in 0.. {
        deposit_in_all().await;
        let by_leader = traffic.each_ref().map(|it| it.by_leader.swap(0, SeqCst));
        let passed_on = traffic.each_ref().map(|it| it.passed_on.swap(0, SeqCst));
        if passed_on == [0; 3] && !by_leader.contains(&0) {
            break;
        }

        assert!(round < 60, "leaders have got {by_leader:?} calls, and other nodes {passed_on:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }

    // Each attempt that hangs costs its connection. A call may also get there when another node is slow.
    traffic[0].hangs.store(true, SeqCst);
    traffic[0].connections.store(0, SeqCst);
    deposit_in_all().await;
    assert!(traffic[0].connections.load(SeqCst) < KEYS / 10, "an address that hangs keeps getting calls");

    join_all(nodes.into_iter().map(async |node| node.stop().await.unwrap())).await;
}

#[actix_rt::test]
async fn a_call_passes_the_trace_of_its_span_on() {
    use opentelemetry::trace::{TraceContextExt, TracerProvider};
    use tracing::Instrument;
    use tracing_opentelemetry::OpenTelemetrySpanExt;
    use tracing_subscriber::layer::SubscriberExt;

    let tracer = opentelemetry_sdk::trace::SdkTracerProvider::builder().build().tracer("client");
    let subscriber = tracing_subscriber::registry().with(tracing_opentelemetry::layer().with_tracer(tracer));
    let _default = tracing::subscriber::set_default(subscriber);
    let span = tracing::info_span!("request");
    let ids = span.context().span().span_context().clone();

    let listener = TcpListener::bind(own_address()).await.unwrap();
    let call = purses_at(&[listener.local_addr().unwrap()]).at("ann").deposit(1);
    let head = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        String::from_utf8(head).unwrap()
    };
    let head = tokio::select! {
        biased;
        head = head => head,
        reply = call.instrument(span) => panic!("{reply:?}"),
    };
    assert!(head.contains(&format!("traceparent: 00-{}-{}-01", ids.trace_id(), ids.span_id())), "{head}");
}
