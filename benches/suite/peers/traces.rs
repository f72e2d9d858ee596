//! What a receiver of traces that hangs costs a node. The ledger needs the feature `otel`, and traces every call.

use super::client::{Protocol, Work};
use super::costs::ratio;
use super::entities::{in_turn, load};
use super::load::{Load, VALUE_BYTES};
use crate::node::{Cluster, Programs, ask};
use crate::table::{Bar, Table};
use crate::{Outcome, Suite};
use actix_web::{App, HttpResponse, HttpServer, web};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Their spans would take more than a hundred megabytes if a node kept them.
const READS: u64 = 200_000;
const CALLS_PER_SECOND: f64 = 1500.0;

/// A program that starts the ledger with this receiver. An export does not time out during the benchmark.
fn exporting(ledger: &Programs, receiver: &TcpListener, directory: &Path) -> Outcome<Programs> {
    let address = receiver.local_addr()?;
    let script = format!(
        "#!/bin/sh\nOTEL_EXPORTER_OTLP_ENDPOINT=http://{address} OTEL_EXPORTER_OTLP_TIMEOUT=600000 exec {:?} \"$@\"\n",
        ledger.ringwork
    );

    let ringwork = directory.join(format!("exporting-{}", address.port()));
    std::fs::write(&ringwork, script)?;
    std::fs::set_permissions(&ringwork, std::fs::Permissions::from_mode(0o700))?;
    Ok(Programs { ringwork, ..ledger.clone() })
}

fn metric(node: &Cluster<'_>, name: &str) -> Outcome<f64> {
    let (_, metrics) = ask(node.node(0)?.http, "GET", "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.ok_or_else(|| format!("the node has no metric {name}"))?.parse()?)
}

/// Compares a node whose receiver never answers with one whose receiver does.
pub async fn measure(suite: &Suite, ledger: &Programs, table: &mut Table) -> Outcome {
    let directory = tempfile::tempdir_in(suite.directory.path())?;
    let hanging = TcpListener::bind("127.0.0.1:0")?;
    let answering = TcpListener::bind("127.0.0.1:0")?;
    let programs =
        [exporting(ledger, &hanging, directory.path())?, exporting(ledger, &answering, directory.path())?];

    let receive = async |_: web::Bytes| HttpResponse::Ok().finish();
    let application =
        move || App::new().app_data(web::PayloadConfig::new(16 << 20)).default_service(web::to(receive));
    let receiver = HttpServer::new(application).workers(1).disable_signals().listen(answering)?.run();
    let handle = receiver.handle();
    tokio::spawn(receiver);

    let nodes = [
        Cluster::alone_at(1, &programs[0], directory.path(), &[])?,
        Cluster::alone_at(2, &programs[1], directory.path(), &[])?,
    ];

    // Reads store nothing, so only spans can make a node grow.
    for (node, receiver) in nodes.iter().zip(["hangs", "answers"]) {
        let reads = load(node.running(), Protocol::Http, Work::Read);
        reads.fill(1).await?;
        let before_mb = node.node(0)?.resident_mb();
        reads.fill_with(READS, reads.keys(), VALUE_BYTES).await?;
        let after_mb = node.node(0)?.resident_mb();

        let spans = metric(node, "ringwork_spans_total")?;
        let exported = metric(node, "ringwork_spans_exported_total")?;
        let remark = format!("from {before_mb:.0} MB; {exported} of {spans} spans were exported");
        let what = format!("growth of a node whose receiver {receiver}");
        table.row(&what, Bar::Most(10.0, 10.0), after_mb - before_mb, "MB", remark);
    }

    let loads = nodes.each_ref().map(|node| Load {
        per_second: Some(CALLS_PER_SECOND),
        ..load(node.running(), Protocol::Http, Work::Call)
    });
    let rounds = in_turn(suite, &loads).await?;
    let medians = rounds.each_ref().map(|rounds| rounds.iter().map(|round| round.median_ms).collect());
    ratio(table, "median latency: a receiver that hangs against one that answers", 1.1, "ms", medians);
    let tails = rounds.each_ref().map(|rounds| rounds.iter().map(|round| round.p99_ms).collect());
    ratio(table, "p99 latency: the same", 1.3, "ms", tails);

    handle.stop(false).await;
    Ok(())
}
