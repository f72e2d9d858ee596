//! Writing calls on disks whose syncs take time, beside etcd's puts and beside the calls of another build.

use super::client::{Protocol, Work};
use super::entities::{in_turn, load};
use super::load::Measured;
use super::{middle, servers};
use crate::node::{Cluster, Programs};
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const SYNC_MS: u32 = 5;
const WORKERS: [u32; 2] = [1, 4];
/// With several workers, the calls a second as a multiple of those of the other build.
const GAIN_MIN: f64 = 1.5;

/// Makes scripts that run programs with a pause in place of each sync.
struct SlowSyncs(PathBuf);

impl SlowSyncs {
    fn compile(directory: &Path) -> Outcome<Self> {
        let source = directory.join("slow_syncs.c");
        let launcher = directory.join("slow_syncs");
        std::fs::write(&source, include_str!("slow_syncs.c"))?;

        if !Command::new("cc").args(["-O2", "-o"]).arg(&launcher).arg(source).status()?.success() {
            return Err("cc cannot compile slow_syncs.c".into());
        }
        Ok(Self(launcher))
    }

    fn script(&self, name: &str, program: &Path) -> Outcome<PathBuf> {
        let script = self.0.with_file_name(name);
        std::fs::write(&script, format!("#!/bin/sh\nexec {:?} {SYNC_MS} {program:?} \"$@\"\n", self.0))?;
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o700))?;
        Ok(script)
    }
}

/// Adds the median of the rounds' ratios of a figure.
fn add_ratio(table: &mut Table, what: &str, bar: Bar, rounds: &[Vec<Measured>; 2], of: fn(&Measured) -> f64) {
    let [ours, other] = rounds;
    let ratio = median(ours.iter().zip(other).map(|(ours, other)| of(ours) / of(other)).collect());
    let remark =
        format!("{:.1} against {:.1}, with syncs of {SYNC_MS} ms", middle(ours, of), middle(other, of));
    table.row(what, bar, ratio.unwrap_or(f64::NAN), "×", remark);
}

pub async fn measure(suite: &Suite, ledger: &Programs, before: Option<&Path>, table: &mut Table) -> Outcome {
    let temporary = tempfile::tempdir_in(suite.directory.path())?;
    let directory = temporary.path();
    let slow = SlowSyncs::compile(directory)?;

    let slowed =
        |name, program| Outcome::Ok(Programs { ringwork: slow.script(name, program)?, ..ledger.clone() });
    let ours = slowed("ours", &ledger.ringwork)?;
    let before = before.map(|program| slowed("before", program)).transpose()?;
    let etcd = servers::etcd(directory, &slow.script("slow-etcd", "etcd".as_ref())?, None).await?;
    let puts = load(etcd.iter(), Protocol::Etcd, Work::Put);
    puts.fill(1).await?;

    for workers in WORKERS {
        let setting = format!("http.workers={workers}");
        let start =
            |host, programs| Cluster::start_at(host, programs, &directory.join(&setting), 3, &[&setting]);
        let (cluster, _) = start(11, &ours)?;
        let calls = load(cluster.running(), Protocol::Http, Work::Call);
        calls.fill(1).await?;

        let rounds = in_turn(suite, &[calls.clone(), puts.clone()]).await?;
        let what = format!("median latency in ms against etcd's, {setting}");
        add_ratio(table, &what, Bar::Most(1.0, 1.0), &rounds, |round| round.median_ms);

        let Some(before) = before.as_ref().filter(|_| workers > 1) else { continue };
        let (other, _) = start(21, before)?;
        let other_calls = load(other.running(), Protocol::Http, Work::Call);
        other_calls.fill(1).await?;

        let rounds = in_turn(suite, &[calls, other_calls]).await?;
        let what = format!("calls a second against the other build, {setting}");
        add_ratio(table, &what, Bar::Least(GAIN_MIN, GAIN_MIN), &rounds, |round| round.per_second);
    }
    Ok(())
}
