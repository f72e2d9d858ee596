//! The benchmark suite. One run measures every figure that has a required limit and writes one table. Request costs are
//! given as ratios to a bare HTTP echo server. This file lists the parts in order; the measurements are in the other
//! files, and `table` formats the result.
//!
//! Run: `scripts/bench.sh`, which builds the required programs and passes their paths.

#![allow(unreachable_pub)] // nothing here is reachable from anywhere

mod actors;
mod fill;
mod items;
mod kv;
mod load;
mod login;
mod members;
mod moves;
mod node;
mod peers;
#[path = "../probe.rs"]
mod probe;
mod requests;
#[path = "../counted/ring.rs"]
mod ring;
mod rules;
mod search;
mod security;
mod table;

use clap::Parser;
use node::Programs;
use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use table::Table;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The result of a part of the suite.
pub type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// Compares nodes on this machine with a bare echo server, and prints one table.
#[derive(Parser)]
#[command(after_help = "Example:\n  scripts/bench.sh --only sends --only rules")]
struct Arguments {
    /// Run only this part; may be repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Rounds per ratio; more rounds give steadier results and take longer.
    #[arg(long, value_name = "N", default_value_t = 10)]
    rounds: u32,
    /// Compare with Redis, NATS and etcd instead, which must be on the PATH. FILE is built from benches/entity_node.rs.
    #[arg(long, value_name = "FILE", conflicts_with = "only", group = "compared")]
    peers: Option<PathBuf>,
    /// Measure entities instead, with this program. Parts: `calls` (needs etcd), `collections` (needs PostgreSQL),
    /// `ten-million` (the same, and a larger index), `before`, `idle`, `sockets` (needs workerd), `secured`,
    /// `slow-disks` (needs etcd and cc), and only if they are named, `counts` (needs valgrind and strace) and `traces`.
    #[arg(long, value_name = "FILE", conflicts_with = "peers", group = "compared")]
    entities: Option<PathBuf>,
    /// Measure the write path instead. Parts: `counts` (needs valgrind and strace), `workers`, `growth`, `store`,
    /// `links`, `first-copy`, `before`.
    #[arg(long, conflicts_with_all = ["peers", "entities"], group = "compared")]
    costs: bool,
    /// Another build of the program, for `--peers` and the parts `counts`, `store` and `before`.
    #[arg(long, value_name = "FILE", requires = "compared")]
    before: Option<PathBuf>,
    /// The manual. The comparison with the peers is written into it.
    #[arg(long, value_name = "DIR")]
    write: Option<PathBuf>,
    /// The commit to name in the table.
    #[arg(long, value_name = "TEXT", default_value = "an unknown tree")]
    commit: String,
    /// A release build of `ringwork`.
    #[arg(long, value_name = "FILE")]
    ringwork: PathBuf,
    /// The executable of benches/echo.rs.
    #[arg(long, value_name = "FILE")]
    echo: PathBuf,
    /// The executable of benches/actor_node.rs.
    #[arg(long, value_name = "FILE")]
    actor_node: PathBuf,
    /// The executable of benches/transfer.rs.
    #[arg(long, value_name = "FILE")]
    transfer: PathBuf,
    /// The executable of actors/index/benches/beside_tantivy.rs.
    #[arg(long, value_name = "FILE")]
    beside_tantivy: PathBuf,
    /// The directory for node data; must be on disk, not in memory. Defaults to the system's temporary directory.
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
}

/// State shared by all parts.
pub struct Suite {
    programs: Programs,
    rounds: u32,
    directory: tempfile::TempDir,
    /// Where the manual is, and the heading of a table in it.
    manual: Option<(PathBuf, String)>,
}

type Part = (&'static str, fn(&Suite, &mut Table) -> Outcome);

/// The parts, in the order of the table.
const PARTS: [Part; 16] = [
    ("sends", requests::sends),
    ("three", requests::three_nodes),
    ("tail", requests::tail),
    ("rings", requests::rings),
    ("members", members::members),
    ("moves", moves::moves),
    ("transfer", moves::transfer),
    ("items", items::items),
    ("actors", actors::actors),
    ("timers", actors::waiting_timers),
    ("kv", kv::requests),
    ("ranges", kv::ranges),
    ("queries", kv::queries),
    ("search", search::search),
    ("security", security::security),
    ("rules", rules::rules),
];

fn main() -> Outcome {
    if let Ok(task) = std::env::var(actors::ALONE_VARIABLE) {
        return actors::alone(serde_json::from_str(&task)?);
    }

    let arguments = Arguments::parse();
    let names = if arguments.entities.is_some() {
        &peers::entities::PARTS[..]
    } else if arguments.costs {
        &peers::costs::PARTS[..]
    } else {
        &PARTS.map(|(name, _)| name)
    };
    if let Some(unknown) = arguments.only.iter().find(|only| !names.contains(&only.as_str())) {
        return Err(format!("no part is named {unknown}; there are {}", names.join(", ")).into());
    }
    let directory = match &arguments.directory {
        Some(directory) => tempfile::tempdir_in(directory)?,
        None => tempfile::tempdir()?,
    };
    let programs = Programs {
        ringwork: arguments.ringwork,
        has_kv: true,
        ledger_version: "",
        echo: arguments.echo,
        transfer: arguments.transfer,
        beside_tantivy: arguments.beside_tantivy,
    };
    let (clock, errors) = (ringwork::runtime::platform::time::Clock::system(), &mut std::io::stderr());
    let heading = table::heading(&arguments.commit, clock.wall_ms());
    let manual =
        arguments.write.map(|manual| (manual, format!("Measured on {} of memory.\n\n", table::machine())));
    let (suite, mut table) =
        (Suite { programs, rounds: arguments.rounds, directory, manual }, Table::default());
    if arguments.entities.is_some() || arguments.costs {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let measured = match arguments.entities {
            Some(ledger) => runtime.block_on(peers::entities::measure(
                &suite,
                ledger,
                arguments.before,
                &arguments.only,
                &mut table,
            )),
            None => {
                runtime.block_on(peers::costs::measure(&suite, arguments.before, &arguments.only, &mut table))
            }
        };
        writeln!(std::io::stdout(), "{heading}{}", table.markdown())?;
        return measured;
    }
    if let Some(entity_node) = arguments.peers {
        peers::peers(&suite, entity_node, arguments.actor_node, arguments.before, &mut table)?;
        return Ok(writeln!(std::io::stdout(), "{heading}{}", table.markdown())?);
    }

    let mut failed = Vec::new();
    for (name, part) in PARTS {
        if !arguments.only.is_empty() && !arguments.only.iter().any(|only| only == name) {
            continue;
        }
        writeln!(errors, "{name} …")?;
        let begun = clock.moment();
        // Continue after a failure, to keep the results of the other parts.
        if let Err(error) = part(&suite, &mut table) {
            writeln!(errors, "{name}: {error}")?;
            failed.push(format!("{name}: {error}"));
        }
        writeln!(errors, "{name} took {} s", (clock.moment() - begun).as_secs())?;
    }
    let text = heading + &table.markdown();
    writeln!(std::io::stdout(), "{text}")?;
    if !failed.is_empty() {
        return Err(format!("not everything was measured: {}", failed.join("; ")).into());
    }
    Ok(())
}
