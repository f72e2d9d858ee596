//! `ringwork cert`: creates and revokes the certificates of a cluster. This module defines the directory layout;
//! `ringwork_net::authority` defines their contents.

use ringwork_net::authority::{Authority, AuthorityError, Issued};
use ringwork_net::certificates::{
    AUTHORITY_FILE, CERTIFICATE_FILE, Details, HTTPS_CERTIFICATE_FILE, Holder, KEY_FILE, Role, Summary,
};
use ringwork_net::secret::{AUTHORITY_KEY_FILE, OPERATOR};
use ringwork_platform::randomness::Randomness;
use ringwork_platform::time::Clock;
use ringwork_server::command::client::{CliError, NodeArguments, json_line, printable, write_line};
use ringwork_server::command::table::{Align, Table};
use serde_json::{Value, json};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const HELP: &str = "\
Creates a certificate authority for the cluster, unless the directory has one, and a directory for
each node. Copy that to 'certificates' in the node's data directory. The directory 'operator' is for
you: set RINGWORK_CERTIFICATES to it. Keep authority-key.pem secret: anyone who has it can join the
cluster.

Run the same command again to renew the certificates. Nodes use new files within seconds.

Examples:
  ringwork cert create n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3,n3.example
  ringwork cert create --node http://10.0.0.1:8098
  scp -r certificates/n1 10.0.0.1:data/certificates";

const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";

/// Arguments of `ringwork cert`.
#[derive(Debug, clap::Args)]
pub struct CertificateArguments {
    #[command(subcommand)]
    command: CertificateCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CertificateCommand {
    /// Creates or renews the certificates of nodes.
    #[command(after_help = HELP)]
    Create {
        /// Nodes and their hosts, such as n1=10.0.0.1; by default the members of the cluster of --node.
        #[arg(value_name = "NODE=HOST[,HOST]")]
        nodes: Vec<String>,
        /// The output directory.
        #[arg(long, value_name = "DIR", default_value = "certificates")]
        out: PathBuf,
        /// Validity in days.
        #[arg(long, value_name = "DAYS", default_value_t = 365,
              value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
        /// The name of the cluster in the certificates, if the certificate authority (CA) is external or
        /// signs for several clusters.
        #[arg(long, value_name = "NAME")]
        cluster: Option<String>,
        /// Rotate the certificate authority (CA): create a new one. Nodes trust both at first; see docs/security.md.
        #[arg(long)]
        new_authority: bool,
        /// Trust only the newest certificate authority (CA) from now on.
        #[arg(long, conflicts_with = "new_authority")]
        forget_old_authorities: bool,
        /// Which node to ask for the members.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Shows the subject and expiry of the certificates in files or directories.
    Show {
        /// Files or directories.
        #[arg(default_value = "certificates")]
        path: Vec<PathBuf>,
    },
    /// Revokes the certificate of a node or an operator, and ends its connections. This cannot be undone.
    Revoke {
        /// The certificate, or its directory.
        path: PathBuf,
        /// Keep this one, and revoke all earlier ones of the same node or operator.
        #[arg(long)]
        older: bool,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Shows which certificates are revoked.
    Revoked {
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
}

/// A node that gets a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NodeHosts {
    pub(crate) name: String,
    pub(crate) hosts: Vec<String>,
}

impl NodeHosts {
    fn read(text: &str) -> Result<Self, CliError> {
        let (name, hosts) = text.split_once('=').unwrap_or((text, ""));
        let hosts: Vec<String> =
            hosts.split(',').map(str::trim).filter(|host| !host.is_empty()).map(str::to_owned).collect();
        if name.is_empty()
            || name == OPERATOR
            || name.contains('/')
            || name.starts_with('.')
            || hosts.is_empty()
        {
            let shown = printable(text);
            return Err(CliError::Usage(format!(
                "write a node with its hosts, such as n1=10.0.0.1, not {shown:?}"
            )));
        }
        Ok(Self { name: name.to_owned(), hosts })
    }
}

impl NodeHosts {
    /// Adds the hosts of the node's existing certificate, because clients may use ones that the cluster does not know.
    fn keep_names(&mut self, out: &Path) {
        let before = Summary::all_in(&out.join(&self.name).join(CERTIFICATE_FILE)).unwrap_or_default();
        self.hosts.extend(before.into_iter().take(1).flat_map(|before| before.hosts));
    }
}

fn now() -> Duration {
    Duration::from_millis(Clock::system().wall_ms())
}

fn failed(path: &Path) -> impl FnOnce(std::io::Error) -> CliError + '_ {
    move |error| CliError::Failed(format!("{}: {error}", path.display()))
}

fn of_authority(error: AuthorityError) -> CliError {
    CliError::Failed(error.to_string())
}

/// Atomically writes a file that only its owner can read.
pub(crate) fn write_private(path: &Path, text: &str) -> Result<(), CliError> {
    let next = path.with_extension("next");
    let written = || {
        let _ = std::fs::remove_file(&next);
        let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&next)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&next, path)
    };
    written().map_err(failed(path))
}

fn make_directory(path: &Path) -> Result<(), CliError> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed(path))
}

/// A directory with a certificate authority and a subdirectory for each node.
pub(crate) struct Store {
    directory: PathBuf,
    authority: Authority,
    /// The trusted certificates: this authority's and those of its predecessors.
    trusted: String,
}

impl Store {
    /// Opens the authority in `directory`, or creates one for `cluster`. With `renew`, a new authority replaces the old
    /// one, which remains trusted.
    pub(crate) fn open(directory: &Path, cluster: Option<&str>, renew: bool) -> Result<Self, CliError> {
        make_directory(directory)?;
        let (file, key_file) = (directory.join(AUTHORITY_FILE), directory.join(AUTHORITY_KEY_FILE));
        let known = match file.exists() {
            true => Some(std::fs::read_to_string(&file).map_err(failed(&file))?),
            false => None,
        };
        // A company's authority names no cluster, but the certificates that were created here do.
        let cluster_of = |file: &Path| Some(Details::of_pem(&std::fs::read(file).ok()?).ok()?.holder.cluster);
        let cluster = cluster.map(str::to_owned).or_else(|| cluster_of(&file)).or_else(|| {
            known.as_ref().and_then(|_| cluster_of(&directory.join(OPERATOR).join(CERTIFICATE_FILE)))
        });

        if let Some(trusted) = &known
            && !renew
        {
            let key = std::fs::read_to_string(&key_file).map_err(failed(&key_file))?;
            let unnamed = || {
                CliError::Usage(format!(
                    "{} names no ringwork cluster: choose a name with --cluster",
                    file.display()
                ))
            };
            let authority =
                Authority::open_for(&cluster.ok_or_else(unnamed)?, trusted, &key).map_err(of_authority)?;
            return Ok(Self { directory: directory.to_owned(), authority, trusted: trusted.clone() });
        }
        if known.is_some() && cluster_of(&file).is_none() {
            return Err(CliError::Usage(format!(
                "the authority in {} is from elsewhere, and its key would be overwritten: put the new certificate at \
                 the top of that file, and its key into {AUTHORITY_KEY_FILE}",
                file.display()
            )));
        }

        let cluster = match cluster {
            Some(cluster) => cluster,
            None => {
                let random = Randomness::system().bytes::<8>().map_err(failed(directory))?;
                format!("cluster-{:016x}", u64::from_be_bytes(random))
            }
        };
        let Issued { certificate, key } = Authority::create(&cluster, now()).map_err(of_authority)?;
        let authority = Authority::open(&certificate, &key).map_err(of_authority)?;
        let trusted = format!("{certificate}{}", known.unwrap_or_default());
        write_private(&key_file, &key)?;
        write_private(&file, &trusted)?;
        Ok(Self { directory: directory.to_owned(), authority, trusted })
    }

    fn put(&self, name: &str, issued: &Issued) -> Result<PathBuf, CliError> {
        let directory = self.directory.join(name);
        make_directory(&directory)?;
        write_private(&directory.join(AUTHORITY_FILE), &self.trusted)?;
        write_private(&directory.join(KEY_FILE), &issued.key)?;
        write_private(&directory.join(CERTIFICATE_FILE), &issued.certificate)?;
        Ok(directory)
    }

    /// Creates a node's certificate. Returns its directory.
    pub(crate) fn issue(&self, node: &NodeHosts, days: u32) -> Result<PathBuf, CliError> {
        let issued = self.authority.for_node(&node.name, &node.hosts, now(), days).map_err(of_authority)?;
        self.put(&node.name, &issued)
    }

    /// Creates a certificate for operators. Returns its directory.
    pub(crate) fn issue_for_operators(&self, days: u32) -> Result<PathBuf, CliError> {
        let issued = self.authority.for_operator(OPERATOR, now(), days).map_err(of_authority)?;
        self.put(OPERATOR, &issued)
    }

    /// Updates the trusted authorities in a node's directory and keeps its certificate. Returns false if it has none.
    fn announce(&self, name: &str) -> Result<bool, CliError> {
        let directory = self.directory.join(name);
        if !directory.join(CERTIFICATE_FILE).exists() {
            return Ok(false);
        }
        write_private(&directory.join(AUTHORITY_FILE), &self.trusted)?;
        Ok(true)
    }
}

/// `ringwork cert`.
pub async fn run(arguments: CertificateArguments, output: &mut dyn Write) -> Result<(), CliError> {
    match arguments.command {
        CertificateCommand::Create {
            nodes,
            out,
            days,
            cluster,
            new_authority,
            forget_old_authorities,
            node,
        } => {
            let (nodes, cluster) = if nodes.is_empty() {
                let (mut members, id) = members(&node).await?;
                // A node that serves HTTPS already has certificates and would reject those of another authority.
                if node.node.starts_with("https:") && !out.join(AUTHORITY_FILE).exists() {
                    return Err(CliError::Usage(format!(
                        "the cluster has an authority already, and it is not in {}: name its directory with --out",
                        out.display()
                    )));
                }
                members.iter_mut().for_each(|member| member.keep_names(&out));
                // An existing authority keeps its cluster name unless --cluster is given.
                (members, cluster.or(id.filter(|_| !out.join(AUTHORITY_FILE).exists())))
            } else {
                (nodes.iter().map(|text| NodeHosts::read(text)).collect::<Result<_, _>>()?, cluster)
            };

            if forget_old_authorities {
                forget_old(&out)?;
            }
            create(&out, &nodes, cluster.as_deref(), days, new_authority, output)
        }
        CertificateCommand::Show { path } => show(&path, output),
        CertificateCommand::Revoke { path, older, node } => {
            let body = json!({ "certificate": first_certificate(&path)?, "older": older });
            write_revocations(&node.client()?.post("/admin/revocations", Some(&body)).await?, &node, output)
        }
        CertificateCommand::Revoked { node } => {
            write_revocations(&node.client()?.get("/admin/revocations").await?, &node, output)
        }
    }
}

/// The first certificate of a file or directory, without any key beside it.
fn first_certificate(path: &Path) -> Result<String, CliError> {
    let file = if path.is_dir() { path.join(CERTIFICATE_FILE) } else { path.to_owned() };
    Summary::all_in(&file).map_err(|error| CliError::Failed(error.to_string()))?;
    let text = std::fs::read_to_string(&file).map_err(failed(&file))?;
    let first = text.split_inclusive(END_OF_CERTIFICATE).next().unwrap_or_default();
    Ok(first[first.rfind("-----BEGIN").unwrap_or(0)..].to_owned())
}

fn write_revocations(answer: &Value, node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    if node.json {
        return write_line(output, &json_line(answer));
    }
    let mut table = Table::new(&[("for", Align::Left), ("revoked", Align::Left)]);
    for entry in answer["revocations"].as_array().into_iter().flatten() {
        let which = match entry["issued_before"].as_u64() {
            Some(seconds) => {
                let time = UNIX_EPOCH + Duration::from_secs(seconds.min(u32::MAX.into()));
                format!("all issued before {}", humantime::format_rfc3339_seconds(time))
            }
            None => format!("serial number {}", entry["serial"].as_str().unwrap_or_default()),
        };
        table.row([entry["holder"].as_str().unwrap_or_default().to_owned(), which]);
    }
    table.write(output)
}

/// Fetches the members and the id of a running cluster.
async fn members(node: &NodeArguments) -> Result<(Vec<NodeHosts>, Option<String>), CliError> {
    let answer = node.client()?.get("/admin/members").await?;
    let host = |address: &str| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        host.trim_matches(['[', ']']).to_owned()
    };
    let text =
        |value: &Value, field: &str| value.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    let members = answer.get("members").and_then(Value::as_array).cloned().unwrap_or_default();
    let members = members
        .iter()
        .map(|member| {
            NodeHosts::read(&format!("{}={}", text(member, "name"), host(&text(member, "address"))))
        })
        .collect::<Result<_, _>>()?;
    Ok((members, Some(text(&answer, "cluster")).filter(|id| !id.is_empty())))
}

/// Removes all trusted authorities except the newest, which is first in the file.
fn forget_old(out: &Path) -> Result<(), CliError> {
    let file = out.join(AUTHORITY_FILE);
    let text = std::fs::read_to_string(&file).map_err(failed(&file))?;
    let Some(end) = text.find(END_OF_CERTIFICATE) else { return Ok(()) };
    write_private(&file, &format!("{}\n", &text[..end + END_OF_CERTIFICATE.len()]))
}

fn create(
    out: &Path,
    nodes: &[NodeHosts],
    cluster: Option<&str>,
    days: u32,
    new_authority: bool,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let is_known = out.join(AUTHORITY_FILE).exists();
    let store = Store::open(out, cluster, new_authority)?;

    if new_authority && is_known {
        let mut announced = vec![OPERATOR.to_owned()];
        announced.extend(nodes.iter().map(|node| node.name.clone()));
        for name in announced {
            if store.announce(&name)? {
                write_line(output, &format!("{name}: trusts the new authority, too"))?;
            }
        }
        return write_line(
            output,
            "copy these directories to the nodes, then run the command again without --new-authority",
        );
    }

    for node in nodes {
        let directory = store.issue(node, days)?;
        write_line(
            output,
            &format!("{}: put {} there as DATA_DIR/certificates", node.name, directory.display()),
        )?;
    }

    let directory = store.issue_for_operators(days)?;
    write_line(output, &format!("for you: export RINGWORK_CERTIFICATES={}", directory.display()))?;
    let key = out.join(AUTHORITY_KEY_FILE);
    write_line(output, &format!("keep {} where no node and nobody else can read it", key.display()))
}

/// Expands files and directories to a list of certificate files.
fn files(paths: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let before = files.len();
        let entries = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let mut directories: Vec<_> =
            entries.map_err(failed(path))?.iter().map(|entry| entry.path()).collect();
        directories.sort();
        let own = [AUTHORITY_FILE, CERTIFICATE_FILE, HTTPS_CERTIFICATE_FILE].map(|name| path.join(name));
        let others = directories.iter().map(|directory| directory.join(CERTIFICATE_FILE));
        files.extend(own.into_iter().chain(others).filter(|file| file.is_file()));
        if files.len() == before {
            return Err(CliError::Failed(format!("there are no certificates in {}", path.display())));
        }
    }
    Ok(files)
}

fn show(paths: &[PathBuf], output: &mut dyn Write) -> Result<(), CliError> {
    let mut table = Table::new(&[
        ("file", Align::Left),
        ("cluster", Align::Left),
        ("for", Align::Left),
        ("days left", Align::Right),
    ]);
    let now = now();
    let mut all = Vec::new();
    for path in files(paths)? {
        let details = Summary::all_in(&path).map_err(|error| CliError::Failed(error.to_string()))?;
        all.extend(details.into_iter().map(|details| (path.clone(), details)));
    }
    for (path, details) in all {
        let left = details.expires.as_secs().saturating_sub(now.as_secs()) / 86_400;
        let (cluster, role) = match details.holder {
            Some(Holder { cluster, role: Role::Authority, .. }) => (cluster, "the authority".to_owned()),
            Some(Holder { cluster, role: Role::Node, name }) => (cluster, format!("node {name}")),
            Some(Holder { cluster, role: Role::Operator, name }) => (cluster, format!("operator {name}")),
            None => ("-".to_owned(), details.subject),
        };
        let left = if details.expires <= now { "expired".to_owned() } else { left.to_string() };
        table.row([path.display().to_string(), cluster, role, left]);
    }
    table.write(output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_net::certificates::Certificates;

    fn create_for(out: &Path, nodes: &[&str], new_authority: bool) -> String {
        let nodes: Vec<_> = nodes.iter().map(|text| NodeHosts::read(text).unwrap()).collect();
        let mut output = Vec::new();
        create(out, &nodes, None, 30, new_authority, &mut output).unwrap();
        String::from_utf8(output).unwrap()
    }

    #[test]
    fn nodes_use_what_is_created_and_a_second_run_renews_it_under_the_same_authority() {
        let directory = tempfile::tempdir().unwrap();
        let out = directory.path().join("certificates");
        let said = create_for(&out, &["n1=10.0.0.1,n1.example", "n2=10.0.0.2"], false);
        assert!(said.contains("n2: put") && said.contains("RINGWORK_CERTIFICATES"), "{said}");
        let certificates = Certificates::open(&out.join("n1")).unwrap();
        let cluster = || certificates.current().unwrap().details.holder.cluster.clone();
        let before = cluster();
        assert!(before.starts_with("cluster-"));
        create_for(&out, &["n1=10.0.0.1"], false);
        assert_eq!((certificates.read_again(), cluster()), (Ok(true), before.clone()));

        let certificate = std::fs::read(out.join("n1").join(CERTIFICATE_FILE)).unwrap();
        let said = create_for(&out, &["n1=10.0.0.1"], true);
        assert!(said.contains("n1: trusts the new authority, too"), "{said}");
        assert_eq!(std::fs::read(out.join("n1").join(CERTIFICATE_FILE)).unwrap(), certificate);
        assert_eq!((certificates.read_again(), cluster()), (Ok(true), before.clone()));
        create_for(&out, &["n1=10.0.0.1"], false);
        assert_eq!((certificates.read_again(), cluster()), (Ok(true), before));

        let count = || std::fs::read_to_string(out.join(AUTHORITY_FILE)).unwrap().matches("BEGIN").count();
        assert_eq!(count(), 2);
        forget_old(&out).unwrap();
        create_for(&out, &["n1=10.0.0.1"], false);
        assert_eq!((count(), certificates.read_again()), (1, Ok(true)));

        let of_n1 = Certificates::open_for(&out.join("n1"), Some("n2")).unwrap_err().to_string();
        assert!(of_n1.contains("it is for node n1, and this one is called n2"), "{of_n1}");

        let mut output = Vec::new();
        show(std::slice::from_ref(&out), &mut output).unwrap();
        let shown = String::from_utf8(output).unwrap();
        let line_of_n1 = shown.lines().find(|line| line.contains("node n1")).unwrap();
        // Whole days count, so there is one less as soon as a second has passed.
        assert!(line_of_n1.ends_with(" 30") || line_of_n1.ends_with(" 29"), "{shown}");
        assert!(shown.contains("the authority"), "{shown}");
    }

    #[test]
    fn renewal_from_the_member_list_keeps_host_names() {
        let directory = tempfile::tempdir().unwrap();
        create_for(directory.path(), &["n1=10.0.0.1,n1.example"], false);
        let mut member = NodeHosts::read("n1=10.0.0.9").unwrap();
        member.keep_names(directory.path());
        assert_eq!(member.hosts, ["10.0.0.9", "10.0.0.1", "n1.example", "localhost", "127.0.0.1", "::1"]);
    }

    #[test]
    fn a_node_is_written_with_its_hosts() {
        for wrong in ["n1", "=a", "n1=", "../x=a", "a/b=c", "operator=a", ".x=a"] {
            assert!(NodeHosts::read(wrong).is_err(), "{wrong}");
        }
        let read = NodeHosts::read("n1=a, b").unwrap();
        assert_eq!((read.name.as_str(), read.hosts), ("n1", vec!["a".to_owned(), "b".to_owned()]));
    }
}
