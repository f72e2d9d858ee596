//! What security adds to the cost of a request.

use super::client::{Protocol, Work};
use super::entities::{in_turn, load};
use super::{compare, middle};
use crate::login::secured_cluster;
use crate::node::{Cluster, Programs};
use crate::table::{Bar, Table};
use crate::{Outcome, Suite};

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
pub async fn measure(suite: &Suite, ledger: &Programs, table: &mut Table) -> Outcome {
    for (programs, rows) in [(&suite.programs, &OF_MODULES[..]), (ledger, &OF_ENTITIES)] {
        let directory = tempfile::tempdir_in(suite.directory.path())?;
        let (open, _) = Cluster::start_at(11, programs, directory.path(), 3, &[])?;
        let secured = secured_cluster(21..24, programs, directory.path())?;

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
