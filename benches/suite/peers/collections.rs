//! Collections, indexes and ordered messages of entities: by size, beside PostgreSQL, and beside another build.

use super::client::{Client, Protocol, Work};
use super::entities::{in_turn, load};
use super::{compare, postgres};
use crate::node::{Cluster, Process, Programs, now};
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};
use std::time::Duration;

const MILLION: u64 = 1_000_000;
const ELEMENTS_AT_A_TIME: u64 = 5000;
pub const NOTES_AT_A_TIME: u64 = 50_000;
const MESSAGES: u64 = 30_000;
const ARRIVED_WITHIN: Duration = Duration::from_secs(120);
/// The receipts of the calls that have filled a cluster are removed within this time, which would count for the load.
pub const CALM_AFTER: Duration = Duration::from_secs(140);

async fn post(cluster: &Cluster<'_>, node: u64, path: &str, body: &str) -> Outcome {
    Ok(Client::connect(Protocol::Http, cluster.node(node as usize % 3)?.http).await?.post(path, body).await?)
}

async fn with_notes<'a>(suite: &Suite, programs: &'a Programs, host: u8, count: u64) -> Outcome<Cluster<'a>> {
    let (cluster, _) = Cluster::start_at(host, programs, &suite.directory.path().join("notes"), 3, &[])?;
    let fill = async |node: u64| {
        for first in (node * NOTES_AT_A_TIME..count).step_by(3 * NOTES_AT_A_TIME as usize) {
            post(&cluster, node, &format!("/notes/{first}/fill/{}", first + NOTES_AT_A_TIME), "").await?;
        }
        Outcome::Ok(())
    };
    futures_util::future::try_join_all((0..3).map(fill)).await?;
    Ok(cluster)
}

fn memory(table: &mut Table, what: &str, cluster: &Cluster<'_>) {
    let largest = cluster.running().map(Process::resident_mb).fold(0.0, f64::max);
    table.row(&format!("memory of a node with {what}"), Bar::None, largest, "MB", "");
}

pub async fn sizes(suite: &Suite, programs: &Programs, has_ten_million: bool, table: &mut Table) -> Outcome {
    let large =
        if has_ten_million { Some(with_notes(suite, programs, 51, 10 * MILLION).await?) } else { None };
    let cluster = with_notes(suite, programs, 41, MILLION).await?;
    let calm_at = now() + CALM_AFTER;

    post(&cluster, 0, "/lists/ten/fill", r#"{"count": 10}"#).await?;
    for _ in 0..MILLION / ELEMENTS_AT_A_TIME {
        post(&cluster, 0, "/lists/million/fill", &format!(r#"{{"count": {ELEMENTS_AT_A_TIME}}}"#)).await?;
    }
    let servers = postgres::start(&suite.directory.path().join("postgres"))?;
    tokio::time::sleep(calm_at.saturating_sub(now())).await;

    let ours = |work| load(cluster.running(), Protocol::Http, work);
    let theirs = |work| super::load::Load {
        addresses: vec![servers[0].http],
        ..load(servers.iter(), Protocol::Postgres, work)
    };
    let list = |key, method| ours(Work::List(key, method));
    let mut pairs = Vec::from_iter(large.iter().map(|large| {
        let pages = load(large.running(), Protocol::Http, Work::IndexPage);
        ("a page of 50, ten million keys against one", 1.5, [pages, ours(Work::IndexPage)])
    }));
    pairs.extend([
        ("a page of 50, against a call", 5.0, [ours(Work::IndexPage), ours(Work::Call)]),
        ("an indexed write, against a plain one", 1.3, [ours(Work::IndexedCall), ours(Work::Call)]),
        // The small log also pops, or it would grow. Most of its rows never reach the store.
        ("an append, a million against ten", 1.3, [list("million", "append"), list("ten", "rotate")]),
        ("an insert, a million against ten", 1.3, [list("million", "insert"), list("ten", "insert")]),
    ]);
    for (what, work) in [
        ("a page of 50, against PostgreSQL", Work::IndexPage),
        ("an append, against PostgreSQL", Work::List("million", "append")),
        ("an insert, against PostgreSQL", Work::List("million", "insert")),
        ("an indexed write, against PostgreSQL", Work::IndexedCall),
    ] {
        pairs.push((what, 1.0, [ours(work), theirs(work)]));
    }

    for (what, bar, loads) in pairs {
        let [one, other] = in_turn(suite, &loads).await?;
        compare(table, what, bar, &one, &other);
    }
    memory(table, "a million of each", &cluster);
    large.inspect(|large| memory(table, "ten million keys", large));
    Ok(())
}

/// From the first transfer until the last one has arrived.
async fn messages_per_second(cluster: &Cluster<'_>) -> Outcome<f64> {
    let received = || Outcome::Ok(cluster.node(0)?.get("/accounts/receiver/balance")?.as_u64().unwrap_or(0));
    post(cluster, 0, "/accounts/sender/deposit", &format!(r#"{{"cents": {MESSAGES}}}"#)).await?;

    let (before, begun) = (received()?, now());
    load(cluster.running(), Protocol::Http, Work::Transfer).fill_with(MESSAGES, 1, 0).await?;
    while received()? < before + MESSAGES {
        if now() > begun + ARRIVED_WITHIN {
            return Err("the messages have not arrived".into());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(MESSAGES as f64 / (now() - begun).as_secs_f64())
}

pub async fn beside_build(suite: &Suite, programs: [&Programs; 2], table: &mut Table) -> Outcome {
    let start =
        |host, programs| Cluster::start_at(host, programs, &suite.directory.path().join("builds"), 3, &[]);
    let (ours, other) = (start(61, programs[0])?.0, start(71, programs[1])?.0);

    let loads = [&ours, &other].map(|cluster| load(cluster.running(), Protocol::Http, Work::Call));
    for load in &loads {
        load.fill(1).await?;
    }
    let rounds = in_turn(suite, &loads).await?;
    compare(table, "a call, against the other build", 1.05, &rounds[0], &rounds[1]);

    let reads = [&ours, &other].map(|cluster| load(cluster.running(), Protocol::Http, Work::Read));
    let rounds = in_turn(suite, &reads).await?;
    compare(table, "a reading call, against it", 1.05, &rounds[0], &rounds[1]);

    let mut rates = Vec::new();
    for _ in 0..suite.rounds {
        rates.push((messages_per_second(&ours).await?, messages_per_second(&other).await?));
    }
    let middle =
        |figure: fn(&(f64, f64)) -> f64| median(rates.iter().map(figure).collect()).unwrap_or(f64::NAN);
    let remark = format!("{:.0} against {:.0} a second", middle(|it| it.0), middle(|it| it.1));
    table.row(
        "the time for the messages of one pair, against it",
        Bar::Most(1.25, 1.0),
        middle(|it| it.1 / it.0),
        "×",
        remark,
    );
    Ok(())
}
