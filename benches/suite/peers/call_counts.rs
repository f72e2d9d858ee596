//! The instructions of a call and of a workflow's run on one node, beside those of another build. The nodes inherit the
//! variables `OTEL_*`, so the same comparison shows what traces cost.

use super::costs::{COUNTED, counting, ratio, read_counts, tell_callgrind};
use super::workflows::seconds;
use crate::node::{Cluster, Programs};
use crate::table::Table;
use crate::{Outcome, Suite};
use std::path::PathBuf;

/// The name of a row, the version of the ledger, its entity and method, the body, and the limit of the ratio.
type Row = (&'static str, &'static str, (&'static str, &'static str), &'static str, f64);

const ROWS: [Row; 2] = [
    ("a writing call", "", ("accounts", "deposit"), r#"{"cents": 1}"#, 1.03),
    ("a run of three steps", "trip", ("trips", "start_steps"), r#"{"steps": 3}"#, 1.15),
];

pub async fn measure(
    suite: &Suite,
    ledger: &Programs,
    before: Option<PathBuf>,
    table: &mut Table,
) -> Outcome {
    for (what, ledger_version, route, body, bar) in ROWS {
        let directory = tempfile::tempdir_in(suite.directory.path())?;
        let builds = [ledger.ringwork.clone()].into_iter().chain(before.clone());

        let mut counted: [Vec<f64>; 2] = Default::default();
        for (number, ringwork) in builds.enumerate() {
            let directory = directory.path().join(number.to_string());
            let programs = counting(&Programs { ringwork, ledger_version, ..ledger.clone() }, &directory)?;
            let node = Cluster::alone_at(1, &programs, &directory, &["http.workers=1"])?;
            seconds(&node, COUNTED as usize, route, body).await?;
            tell_callgrind(node.node(0)?, "instrumentation on")?;

            for dump in 1..=suite.rounds {
                tell_callgrind(node.node(0)?, "zero")?;
                seconds(&node, COUNTED as usize, route, body).await?;
                tell_callgrind(node.node(0)?, "dump")?;

                let text = std::fs::read_to_string(directory.join(format!("counts.{dump}")))?;
                counted[number].push(read_counts(&text).ok_or("callgrind has written no totals")?[0]);
            }
        }
        ratio(table, &format!("{what}: instructions"), bar, "instructions", counted);
    }
    Ok(())
}
