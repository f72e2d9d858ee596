//! `ringwork dev`: runs a local cluster for experiments, with one process per node. This module chooses names, ports
//! and directories, and the order in which nodes start and stop. `children` manages the processes, `formation` joins
//! them into a settled cluster, and `sites` links two clusters. The `Lifeline` of `ringwork-server` stops a node when
//! this process exits.

use crate::operate::certificate::{NodeHosts, Store};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{CliError, NodeClient, write_line};
use ringwork_server::command::table::{counted, in_words};
use ringwork_server::modules::{DevPort, HasSockets};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

mod children;
mod formation;
mod sites;
#[cfg(test)]
mod tests;

pub use ringwork_server::command::lifeline::{LIFELINE_FLAG, Lifeline};

use children::{Children, Ended};

/// Maximum number of nodes. Each needs its own ports and threads.
const NODES_MAX: u16 = 16;
/// The name of the certificate directory, both for the cluster and for each node.
const CERTIFICATES: &str = "certificates";
/// Validity of the certificates. They are reissued at every start.
const CERTIFICATE_DAYS: u32 = 365;
/// The distance between the ports of consecutive nodes.
const PORT_STEP: u16 = 10;
/// Timeout for a graceful shutdown. It exceeds twice `http.shutdown_timeout`, which a node may wait for two times.
const STOP_TIMEOUT: Duration = Duration::from_secs(75);
/// A Ctrl-C may reach a node before this process. A node's exit is no failure if a signal follows within this time.
const SIGNAL_GRACE: Duration = Duration::from_millis(500);

const DEV_HELP: &str = "\
Node i serves HTTP at the base port + 10·i and uses the next port for cluster traffic. Ctrl-C stops
all nodes gracefully; a second Ctrl-C stops them immediately. If one node exits, the others keep
running. Data is kept for the next run with the same --data-dir. Each node's log is next to its
directory.

Example:
  ringwork dev --nodes 5 --base-port 9000 --data-dir /tmp/five";

/// Arguments of `ringwork dev`.
#[derive(Debug, clap::Args)]
#[command(after_help = DEV_HELP)]
pub struct DevArguments {
    /// Number of nodes.
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub nodes: u16,
    /// Base port: node 1 uses this plus 10 for HTTP and plus 11 for the cluster.
    #[arg(long, value_name = "PORT", default_value_t = 8100,
          value_parser = clap::value_parser!(u16).range(1..=i64::from(u16::MAX - PORT_STEP * NODES_MAX - 1)))]
    pub base_port: u16,
    /// The parent of the nodes' data directories.
    #[arg(long, value_name = "DIR", default_value = "./dev-data")]
    pub data_dir: PathBuf,
    /// A setting for all nodes, such as store.durability=sync. May be given more than once.
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

/// One node of the cluster on this machine.
#[derive(Clone, PartialEq, Eq, Debug)]
struct DevNode {
    /// The number of its cluster, from 0.
    site: u16,
    name: String,
    http: SocketAddr,
    cluster: SocketAddr,
    /// The addresses for the protocols of modules.
    ports: Vec<(&'static DevPort, SocketAddr)>,
    directory: PathBuf,
    log: PathBuf,
    /// Whether the node has never been started, and so belongs to no cluster.
    is_new: bool,
    /// The directory with the client certificate, if the node requires authentication.
    access: Option<PathBuf>,
}

impl DevNode {
    fn url(&self) -> String {
        let scheme = if self.access.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.http)
    }

    fn client(&self) -> Result<NodeClient, CliError> {
        match &self.access {
            Some(certificates) => NodeClient::with_certificates(&self.url(), certificates),
            None => NodeClient::new(&self.url()),
        }
    }
}

fn layout(arguments: &DevArguments, is_closed: bool, sites: u16) -> Vec<DevNode> {
    let access = is_closed.then(|| arguments.data_dir.join(CERTIFICATES).join("operator"));
    let node = |index: u16| {
        let site = index / arguments.nodes;
        let name = format!("{}{}", if site == 0 { 'n' } else { 's' }, index % arguments.nodes + 1);
        let http = arguments.base_port + PORT_STEP * (index + 1);
        let directory = arguments.data_dir.join(&name);
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // A node also starts without such a port, if another program has it.
        let ports = inventory::iter::<DevPort>.into_iter();
        let ports = ports.filter_map(|port| Some((port, local(http.checked_add(port.offset)?))));
        DevNode {
            site,
            ports: ports.filter(|(_, address)| std::net::TcpListener::bind(address).is_ok()).collect(),
            http: local(http),
            cluster: local(http + 1),
            is_new: !directory.join("identity").exists(),
            access: access.clone(),
            directory,
            log: arguments.data_dir.join(format!("{name}.log")),
            name,
        }
    };
    (0..arguments.nodes * sites).map(node).collect()
}

/// Checks that all ports are free before any node starts.
fn refuse_taken_ports(nodes: &[DevNode]) -> Result<(), CliError> {
    for node in nodes {
        for (what, address) in [("HTTP", node.http), ("the cluster", node.cluster)] {
            if let Err(error) = TcpListener::bind(address) {
                let (name, port) = (&node.name, address.port());
                return Err(CliError::Failed(format!(
                    "port {port}, for {what} of {name}, is not available: {error}. Is another \
                     `{PROGRAM} dev` running? Stop it, or choose other ports with --base-port"
                )));
            }
        }
    }
    Ok(())
}

fn prepare(data_dir: &Path) -> Result<(), CliError> {
    std::fs::create_dir_all(data_dir).map_err(|error| {
        let shown = data_dir.display();
        CliError::Failed(format!(
            "cannot make the directory {shown}: {error}; choose another with --data-dir"
        ))
    })
}

/// Issues certificates for the nodes and installs them in their data directories.
fn install_certificates(nodes: &[DevNode], data_dir: &Path) -> Result<(), CliError> {
    let store = Store::open(&data_dir.join(CERTIFICATES), None, false)?;
    store.issue_for_operators(CERTIFICATE_DAYS)?;
    for node in nodes {
        let hosts = NodeHosts { name: node.name.clone(), hosts: vec![node.http.ip().to_string()] };
        let issued = store.issue(&hosts, CERTIFICATE_DAYS)?;
        let used = node.directory.join(CERTIFICATES);
        let put = || {
            std::fs::create_dir_all(&node.directory)?;
            let _ = std::fs::remove_dir_all(&used);
            std::fs::rename(&issued, &used)
        };
        put().map_err(|error| CliError::Failed(format!("{}: {error}", used.display())))?;
    }
    Ok(())
}

/// The termination signals: SIGINT, SIGTERM and SIGHUP.
struct Signals([Signal; 3]);

impl Signals {
    fn listen() -> Result<Self, CliError> {
        let listen =
            |kind| signal(kind).map_err(|e| CliError::Failed(format!("cannot install signal handlers: {e}")));
        Ok(Self([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
        ]))
    }

    async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

/// Runs the cluster until it is interrupted or all nodes have exited. Prints the URLs to `output` and progress to
/// `errors`.
pub async fn run(
    arguments: DevArguments,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    run_closed(arguments, false, output, errors).await
}

/// Like [`run`]. If `is_closed`, the nodes use certificates and require authentication.
pub async fn run_closed(
    arguments: DevArguments,
    is_closed: bool,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    run_sites(arguments, is_closed, 1, output, errors).await
}

/// The same with one cluster, or two that are linked.
pub(crate) async fn run_sites(
    mut arguments: DevArguments,
    is_closed: bool,
    sites: u16,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    if sites > 1 && arguments.nodes * sites > NODES_MAX {
        return Err(CliError::Usage(format!(
            "each of {sites} sites has at most {} nodes",
            NODES_MAX / sites
        )));
    }

    let nodes = layout(&arguments, is_closed, sites);
    refuse_taken_ports(&nodes)?;
    prepare(&arguments.data_dir)?;
    if is_closed {
        install_certificates(&nodes, &arguments.data_dir)?;
        arguments.set.push("security.required=true".to_owned());
    } else if arguments.data_dir.join(CERTIFICATES).exists() {
        let _ = writeln!(errors, "warning: this cluster has run with --tls, which is not given now");
    }

    add_visitor_settings(&mut arguments.set, &nodes, is_closed);

    let program = std::env::current_exe()
        .map_err(|error| CliError::Failed(format!("cannot find the path of this program: {error}")))?;
    let mut signals = Signals::listen()?;
    let _ = writeln!(errors, "starting {}", counted(nodes.len(), "node", "nodes"));
    let mut children = Children::start(&program, &nodes, &arguments.set)?;

    let formed = tokio::select! {
        formed = form(&nodes, output, errors) => Some(formed),
        ended = children.next_end() => failure_of(ended, &mut signals).await.map(Err),
        () = signals.next() => None,
    };
    let outcome = match formed {
        Some(Ok(())) if !children.none_runs() => {
            watch(&arguments, &nodes, &mut children, &mut signals, errors).await
        }
        Some(failed) => failed,
        None => Ok(()),
    };

    let _ = writeln!(errors, "stopping; press Ctrl-C again to stop immediately");
    children.ask_to_stop();
    tokio::select! {
        () = children.all_ended() => {
            let _ = writeln!(errors, "stopped; the data stays in {}", arguments.data_dir.display());
        }
        () = signals.next() => {
            let _ = writeln!(errors, "stopped immediately; acknowledged writes are kept for the next start");
        }
        () = tokio::time::sleep(STOP_TIMEOUT) => {
            let _ = writeln!(errors, "not stopped within {} s, so the nodes were killed", STOP_TIMEOUT.as_secs());
        }
    }
    // This kills and reaps any remaining processes.
    drop(children);
    outcome
}

/// Lets pages log in with a name, unless an identity provider is given, and go on at another node.
fn add_visitor_settings(settings: &mut Vec<String>, nodes: &[DevNode], is_closed: bool) {
    let is_given = |key| settings.iter().any(|setting| setting.split('=').next().map(str::trim) == Some(key));
    let has_login = is_closed
        || ["visitors.development_login", "visitors.issuer", "security.required"].into_iter().any(is_given);
    let login = (!has_login).then(|| "visitors.development_login=true".to_owned());

    // Entities live at one site.
    let has_sockets =
        inventory::iter::<HasSockets>().next().is_some() && nodes.iter().all(|node| node.site == 0);
    let urls = Vec::from_iter(nodes.iter().map(DevNode::url)).join(",");
    let urls = (has_sockets && !is_given("visitors.urls")).then(|| format!("visitors.urls={urls}"));
    settings.extend(login.into_iter().chain(urls));
}

/// `None` if a signal has ended the node. All nodes must then stop, because the signal is not seen again.
async fn failure_of(ended: Ended, signals: &mut Signals) -> Option<CliError> {
    let by_signal = tokio::time::timeout(SIGNAL_GRACE, signals.next()).await.is_ok();
    (!by_signal).then(|| CliError::Failed(ended.to_string()))
}

/// Until interrupted, reports each node that exits and how to restart it. The other nodes keep running.
async fn watch(
    arguments: &DevArguments,
    nodes: &[DevNode],
    children: &mut Children,
    signals: &mut Signals,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    loop {
        let ended = tokio::select! {
            ended = children.next_end() => ended,
            () = signals.next() => return Ok(()),
        };
        let name = ended.name.clone();
        let Some(error) = failure_of(ended, signals).await else { return Ok(()) };
        if children.none_runs() {
            return Err(error);
        }
        let _ = writeln!(errors, "{error}\nthe other nodes keep running; to start {name} again:");
        if let Some(node) = nodes.iter().find(|node| node.name == name) {
            let _ = writeln!(errors, "  {}", children::start_command(node, nodes, &arguments.set));
        }
    }
}

/// Joins the nodes of each site into one cluster, and prints their URLs.
async fn form(nodes: &[DevNode], output: &mut dyn Write, errors: &mut dyn Write) -> Result<(), CliError> {
    let sites = Vec::from_iter(nodes.chunk_by(|one, next| one.site == next.site));
    for site in &sites {
        if let Some(warning) = formation::form(site, errors).await? {
            let _ = writeln!(errors, "{warning}");
        }
    }
    if let [first, second] = sites[..] {
        sites::link(first, second).await?;
        sites::link(second, first).await?;
    }
    greet(nodes, output)
}

fn greet(nodes: &[DevNode], output: &mut dyn Write) -> Result<(), CliError> {
    let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else { return Ok(()) };
    let mut line = |text: &str| write_line(output, text);

    let serve = if nodes.len() == 1 { "node serves" } else { "nodes serve" };
    line(&format!("{} {serve}:", in_words(nodes.len())))?;
    for node in nodes {
        line(&format!("  {}  {}  (log: {})", node.name, node.url(), node.log.display()))?;
    }
    for port in inventory::iter::<DevPort> {
        let given = nodes.iter().flat_map(|node| &node.ports).filter(|(of, _)| of.setting == port.setting);
        let addresses: Vec<String> = given.map(|(_, address)| address.to_string()).collect();
        line(&format!("{}: {}", port.name, addresses.join(" ")))?;
    }

    line(&format!("dashboard: {}/admin/ui", first.url()))?;
    line("try in another terminal:")?;
    if let Some(access) = &first.access {
        line(&format!("  export RINGWORK_CERTIFICATES={}", children::for_shell(&access.to_string_lossy())))?;
    }
    for examples in inventory::iter::<ringwork_server::modules::Examples> {
        (examples.for_cluster)(&first.url(), &last.url())
            .iter()
            .try_for_each(|one| line(&format!("  {one}")))?;
    }
    line(&format!("  {PROGRAM} cluster status --node {}", first.url()))?;
    if last.site > 0 {
        line(&format!("  {PROGRAM} replication status --node {}", first.url()))?;
        line("the nodes n1, … and s1, … are two clusters, which send each other their data")?;
    }

    line("Ctrl-C stops all; the data stays for the next run")?;
    output.flush().map_err(CliError::writing)
}
