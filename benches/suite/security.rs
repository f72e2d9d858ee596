//! Measures the cost of encryption for a send on three nodes: encrypted against plain connections between nodes, and
//! HTTPS against HTTP.

use crate::load::Load;
use crate::node::{Cluster, Process};
use crate::requests::SHARED;
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};

const NODES: u8 = 3;
const OPEN_HOST: u8 = 50;
const ENCRYPTED_HOST: u8 = 60;

/// Runs both comparisons.
pub fn security(suite: &Suite, table: &mut Table) -> Outcome {
    let programs = &suite.programs;
    let echo = Process::echo(programs)?;
    let (open, encrypted) = (suite.directory.path().join("open"), suite.directory.path().join("encrypted"));
    let certificates = crate::login::certify(programs, &encrypted, ENCRYPTED_HOST..ENCRYPTED_HOST + 3)?;
    let (open, _) = Cluster::start_at(OPEN_HOST, programs, &open, NODES.into(), &[SHARED])?;
    let (encrypted, _) = Cluster::start_at(ENCRYPTED_HOST, programs, &encrypted, NODES.into(), &[SHARED])?;
    let (load, urls) = (Load::sends(suite.rounds), encrypted.urls());
    let over_https = Load { certificates: Some(&certificates), ..load };
    let https = urls.iter().map(|url| url.replace("http://", "https://")).collect();
    let loads = [(load, open.urls()), (load, urls), (over_https, https)];
    let found = Load::run_in_turn(&loads, programs, &echo)?;
    let [open, encrypted, https] = &found[..] else { return Err("some loads have no figures".into()) };
    for (what, one, other) in [
        ("CPU of a send, nodes with certificates against without", encrypted, open),
        ("CPU of a send, HTTPS against HTTP, kept connections", https, encrypted),
    ] {
        let ratios = one.ratios.iter().zip(&other.ratios).map(|(one, other)| one / other).collect();
        let ratio = median(ratios).ok_or("no rounds")?;
        let remark = format!("{:.1} µs against {:.1} µs", one.cpu_us, other.cpu_us);
        table.row(what, Bar::Most(1.25, 1.1), ratio, "×", remark);
    }
    Ok(())
}
