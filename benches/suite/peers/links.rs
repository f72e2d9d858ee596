//! What a link to another cluster costs, how far it lags, and how fast it catches up. Both clusters share the machine.

use super::costs::{APPEND, BATCH, PUT, load, start};
use super::load::{Load, Measured, VALUE_BYTES};
use super::{Row, compare, middle};
use crate::Outcome;
use crate::node::{Cluster, Programs, now, pause};
use crate::table::{Bar, FLAT, Table};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const LINK: &str = "target";
/// No divisor of the time between two rounds, so that samples fall on all their phases.
const SAMPLE_EVERY: Duration = Duration::from_millis(53);
/// The writes during an outage, each to another item.
const BACKLOG: u64 = 400_000;
const COPIED: [u64; 2] = [1_000_000, 10_000_000];
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(3600);

fn operate(programs: &Programs, source: &Cluster<'_>, command: &str, further: &[String]) -> Outcome {
    let words = ["replication", command, LINK, "--node", &source.node(0)?.url()];
    let output = Command::new(&programs.ringwork).args(words).args(further).output()?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}

/// That of the slowest partition.
fn lag(source: &Cluster<'_>) -> Outcome<Duration> {
    let status = source.node(0)?.get("/admin/replication")?;
    let modules = status["links"][LINK]["modules"].as_object().into_iter().flatten();
    Ok(Duration::from_millis(
        modules.filter_map(|(_, its)| its["lag_ms"].as_u64()).max().ok_or("there is no link")?,
    ))
}

/// Waits until the target has all earlier writes, and returns the seconds for that.
fn catch_up(source: &Cluster<'_>, mut meanwhile: impl FnMut()) -> Outcome<f64> {
    let begun = now();
    while now() - begun <= lag(source)? {
        if now() - begun > CAUGHT_UP_WITHIN {
            return Err("the link does not catch up".into());
        }
        meanwhile();
        pause(2 * SAMPLE_EVERY);
    }
    Ok((now() - begun).as_secs_f64())
}

/// The p99 of the lag under a steady load, in seconds.
fn lag_under(source: &Cluster<'_>, row: &Row, per_second: f64, rounds: u32) -> Outcome<f64> {
    let generate = || -> Outcome {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let steady = Load { per_second: Some(per_second), ..load(source, row) };
        (0..2 * rounds).try_for_each(|_| runtime.block_on(steady.measure()).map(drop))
    };

    std::thread::scope(|scope| {
        let generator = scope.spawn(|| generate().map_err(|error| error.to_string()));
        let mut lags = Vec::new();
        while !generator.is_finished() {
            lags.push(lag(source)?);
            pause(SAMPLE_EVERY);
        }
        generator.join().map_err(|_| "the load generator has panicked")??;

        lags.sort();
        Ok(lags.get(lags.len() * 99 / 100).ok_or("the lag was never read")?.as_secs_f64())
    })
}

/// The maximum load is that of a cluster without a link, which has the machine for itself.
pub(super) async fn costs(programs: &Programs, directory: &Path, rounds: u32, table: &mut Table) -> Outcome {
    let start = |number| start(programs, directory, number, &[]);
    let [plain, source, target] = [start(0)?, start(1)?, start(2)?];
    operate(programs, &source, "add", &target.urls())?;

    let mut rates = Vec::new();
    for row in [APPEND, PUT] {
        let mut costs: [Vec<Measured>; 2] = Default::default();
        for cluster in [&plain, &source] {
            load(cluster, row).fill(2).await?;
        }
        for _ in 0..rounds {
            catch_up(&source, || {})?;
            costs[0].push(load(&plain, row).measure().await?);
            costs[1].push(load(&source, row).measure().await?);
        }
        compare(table, &format!("{}: with a link against without", row.what), 1.25, &costs[1], &costs[0]);
        rates.push((row, middle(&costs[0], |round| round.per_second) / 2.0));
    }

    for (row, per_second) in rates {
        catch_up(&source, || {})?;
        let what = format!("{}: p99 of the lag at half of the maximum load", row.what);
        let p99_s = lag_under(&source, row, per_second, rounds)?;
        table.row(&what, Bar::Most(1.0, 1.0), p99_s, "s", format!("{per_second:.0} a second"));

        operate(programs, &source, "pause", &[])?;
        let backlog = load(&source, row);
        backlog
            .fill_with(BACKLOG, if row.work == PUT.work { BACKLOG } else { backlog.keys() }, VALUE_BYTES)
            .await?;
        operate(programs, &source, "resume", &[])?;
        let sent_per_second = BACKLOG as f64 / catch_up(&source, || {})?;
        let what = format!("{}: catching up, against that load", row.what);
        table.row(
            &what,
            Bar::Least(3.0, 3.0),
            sent_per_second / per_second,
            "×",
            format!("{sent_per_second:.0} a second"),
        );
    }
    Ok(())
}

/// From one node with three copies to another one.
pub(super) async fn first_copy(programs: &Programs, directory: &Path, table: &mut Table) -> Outcome {
    let mut peaks_mb = Vec::new();
    let mut stored = 0;
    for (count, host) in COPIED.into_iter().zip(2..) {
        let filled = Cluster::alone_at(1, programs, directory, &[])?;
        let writes = load(&filled, BATCH);
        writes.fill_with(count - stored, writes.keys(), VALUE_BYTES).await?;
        filled.stop()?;
        stored = count;

        let both = [
            Cluster::alone_at(1, programs, directory, &[])?,
            Cluster::alone_at(host, programs, directory, &[])?,
        ];
        let nodes = [both[0].node(0)?, both[1].node(0)?];
        let mut peak_mb = [0.0; 2];
        operate(programs, &both[0], "add", &both[1].urls())?;
        let seconds =
            catch_up(&both[0], || peak_mb = [0, 1].map(|side| nodes[side].resident_mb().max(peak_mb[side])))?;
        table.row(&format!("a first copy of {count} messages"), Bar::None, seconds, "s", "");

        operate(programs, &both[0], "remove", &[])?;
        both.into_iter().try_for_each(Cluster::stop)?;
        peaks_mb.push(peak_mb);
    }

    for (side, name) in ["source", "target"].into_iter().enumerate() {
        let [few, many] = [peaks_mb[0][side], peaks_mb[1][side]];
        let what = format!("memory of the {name} during a first copy of ten times the items");
        table.row(&what, FLAT, many / few, "×", format!("{many:.0} against {few:.0} MB"));
    }
    Ok(())
}
