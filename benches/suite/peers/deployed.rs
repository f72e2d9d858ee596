//! What production adds to the cost of a request: security, and disks whose syncs take time.

use super::client::{Protocol, Work};
use super::entities::{in_turn, load};
use super::{compare, middle, servers};
use crate::login::secured_cluster;
use crate::node::{Cluster, Programs};
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const SYNC_MS: u32 = 5;

/// The name of a row, its work in an open and in a secured cluster, and the limit of their ratio.
type Row = (&'static str, Work, Work, f64);

const OF_MODULES: [Row; 3] = [
    ("append", Work::Append, Work::Append, 1.15),
    ("put", Work::Put, Work::Put, 1.15),
    ("get from one copy", Work::Get, Work::Get, 1.15),
];
const OF_ENTITIES: [Row; 2] =
    [("writing call", Work::Call, Work::CallOnce, 1.25), ("reading call", Work::Read, Work::Read, 1.15)];

/// A secured cluster has certificates between its nodes, and its clients send a token.
pub async fn secured(suite: &Suite, ledger: &Programs, table: &mut Table) -> Outcome {
    for (programs, rows) in [(&suite.programs, &OF_MODULES[..]), (ledger, &OF_ENTITIES)] {
        let directory = tempfile::tempdir_in(suite.directory.path())?;
        let (open, _) = Cluster::start_at(11, programs, directory.path(), 3, &[])?;
        let secured = secured_cluster(21, programs, directory.path())?;

        for &(what, open_work, work, bar) in rows {
            let over_https = load(secured.running(), Protocol::Http, work);
            let mut over_http = over_https.clone();
            over_http.login.iter_mut().for_each(|login| login.tls = None);

            // The open cluster is loaded twice, too, so that both stores grow alike.
            let open = load(open.running(), Protocol::Http, open_work);
            let loads = [open.clone(), over_http, open, over_https];
            for load in &loads[..2] {
                load.fill(1).await?;
            }

            let rounds = in_turn(suite, &loads).await?;
            compare(table, &format!("{what}: secured against open"), bar, &rounds[1], &rounds[0]);
            table.row(
                &format!("{what}: secured, over HTTPS"),
                Bar::None,
                middle(&rounds[3], |round| round.cpu_us),
                "µs",
                "",
            );
        }
    }
    Ok(())
}

/// A script that runs the program with a pause in place of each sync. A preloaded library would not reach etcd.
fn with_slow_syncs(program: &Path, script: PathBuf) -> Outcome<PathBuf> {
    let text = format!(
        "#!/bin/sh\nexec strace -D -f --seccomp-bpf -o /dev/null -e signal=none -e trace=fsync,fdatasync \
         -e inject=fsync,fdatasync:retval=0:delay_exit={SYNC_MS}ms {program:?} \"$@\"\n"
    );
    std::fs::write(&script, text)?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o700))?;
    Ok(script)
}

/// Writing calls beside etcd's puts, and beside those of another build.
pub async fn slow_disks(
    suite: &Suite,
    ledger: &Programs,
    before: Option<&Path>,
    table: &mut Table,
) -> Outcome {
    let temporary = tempfile::tempdir_in(suite.directory.path())?;
    let directory = temporary.path();
    let slowed = |program, name| {
        Outcome::Ok(Programs { ringwork: with_slow_syncs(program, directory.join(name))?, ..ledger.clone() })
    };
    let ours = slowed(&ledger.ringwork, "ours")?;
    let before = before.map(|program| slowed(program, "before")).transpose()?;
    let etcd =
        servers::etcd(directory, &with_slow_syncs("etcd".as_ref(), directory.join("slow-etcd"))?).await?;

    for workers in [1, 4] {
        let setting = format!("http.workers={workers}");
        let start =
            |host, programs| Cluster::start_at(host, programs, &directory.join(&setting), 3, &[&setting]);
        let (cluster, _) = start(11, &ours)?;
        let calls = load(cluster.running(), Protocol::Http, Work::Call);
        calls.fill(1).await?;

        let rounds = in_turn(suite, &[calls.clone(), load(etcd.iter(), Protocol::Etcd, Work::Put)]).await?;
        let [ours_ms, etcd_ms] = rounds.map(|rounds| middle(&rounds, |round| round.median_ms));
        let remark = format!("{ours_ms:.1} ms against {etcd_ms:.1} ms, with syncs of {SYNC_MS} ms");
        table.row(
            &format!("median latency against etcd's, {setting}"),
            Bar::Most(1.0, 1.0),
            ours_ms / etcd_ms,
            "×",
            remark,
        );

        let Some(before) = before.as_ref().filter(|_| workers > 1) else { continue };
        let (other, _) = start(21, before)?;
        let other_calls = load(other.running(), Protocol::Http, Work::Call);
        other_calls.fill(1).await?;

        let [now, earlier] = in_turn(suite, &[calls, other_calls]).await?;
        let ratios = now.iter().zip(&earlier).map(|(now, earlier)| earlier.per_second / now.per_second);
        let what = format!("the other build's calls a second against ours, {setting}");
        let remark = format!("ours are {:.0}", middle(&now, |round| round.per_second));
        table.row(
            &what,
            Bar::Most(1.0 / 1.5, 0.5),
            median(ratios.collect()).unwrap_or(f64::NAN),
            "×",
            remark,
        );
    }
    Ok(())
}
