//! `ringwork deploy`: writes the files that run this program as a secured cluster, and creates the cluster's secret.
//! `files` has the templates.

mod bucket;
mod files;
mod secret;

pub use files::{File, Program};

use files::Machines;
use ringwork_server::command::client::{CliError, write_line};
use ringwork_server::settings::{NODE_NAME_CHARACTERS_MAX, is_endpoint};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

/// The one line of help.
pub(crate) const ABOUT: &str =
    "Writes the files that run a secured cluster with Compose, Kubernetes or systemd";

const HELP: &str = "\
Run it in the root of your project. The nodes form their cluster by themselves, and are backed up
and monitored. The command also creates the directory 'secret', unless it exists. Keep that in a safe
place: it gives full access to the cluster, and further nodes need it. See docs/production.md.

Examples:
  ringwork deploy compose --backup s3://backups/shop
  ringwork deploy kubernetes --image registry.example/shop:1.0
  ringwork deploy systemd 10.0.0.1 10.0.0.2 10.0.0.3";

/// As many as `cluster.expected_nodes` allows.
const HOSTS_MAX: usize = 1000;

/// Arguments of `ringwork deploy`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct DeployArguments {
    #[command(subcommand)]
    orchestrator: Orchestrator,
    /// The directory for the files, below the current one.
    #[arg(long, value_name = "DIR", default_value = "deploy", global = true)]
    out: PathBuf,
    /// Keep the archive in this bucket instead of a volume. The service gets the AWS_* variables of this shell.
    #[arg(long, value_name = "s3://BUCKET/PREFIX", value_parser = bucket::checked_address, global = true)]
    backup: Option<String>,
    /// Replace files that differ from the new ones. The secret is never replaced.
    #[arg(long, global = true)]
    force: bool,
}

#[derive(clap::Subcommand)]
enum Orchestrator {
    /// Containers on one machine, and a script that replaces them one by one.
    Compose {
        /// The number of nodes.
        #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=50))]
        nodes: u16,
    },
    /// A Helm chart.
    Kubernetes {
        /// The image that the pods run, as you push it to your registry.
        #[arg(long, value_parser = checked_image)]
        image: String,
    },
    /// Services on your own machines, and a script that installs them over SSH.
    Systemd {
        /// The name or IP address of each machine. It is also the name of its node. The first three are the seeds.
        #[arg(value_name = "HOST", num_args = 3..=HOSTS_MAX, required = true, value_parser = checked_host)]
        hosts: Vec<String>,
        /// The machine that keeps the backups and runs Prometheus. By default the first one.
        #[arg(long, value_name = "HOST", value_parser = checked_host)]
        operations: Option<String>,
    },
}

/// Texts that pass need no quoting in YAML, TOML or a shell.
fn is_plain(text: &str, punctuation: &str) -> bool {
    text.starts_with(|first: char| first != '-')
        && text.chars().all(|character| character.is_ascii_alphanumeric() || punctuation.contains(character))
}

fn checked_image(text: &str) -> Result<String, String> {
    let wrong = || "write an image as REGISTRY/NAME:TAG".to_owned();
    is_plain(text, "./:@_-").then(|| text.to_owned()).ok_or_else(wrong)
}

fn checked_host(text: &str) -> Result<String, String> {
    let host = text.trim().trim_matches(['[', ']']).to_ascii_lowercase();
    let is_host =
        is_endpoint(&format!("{}:1", files::in_url(&host))) && host.len() <= NODE_NAME_CHARACTERS_MAX;
    is_host.then_some(host).ok_or_else(|| {
        "write an IP address or a host name of up to 64 characters, without a user or a port".to_owned()
    })
}

/// The directory as the files name it. The build of the image starts from the current directory.
fn checked_directory(out: &Path) -> Result<String, CliError> {
    let name = |part| match part {
        Component::Normal(name) => name.to_str().filter(|name| is_plain(name, "._-")),
        _ => None,
    };
    let names: Option<Vec<&str>> =
        out.components().filter(|part| *part != Component::CurDir).map(name).collect();

    names.filter(|names| !names.is_empty()).map(|names| names.join("/")).ok_or_else(|| {
        CliError::Usage(
            "--out must be a relative path below the current directory, of ASCII letters, digits, '.', '_' and '-'"
                .to_owned(),
        )
    })
}

/// Runs `ringwork deploy`.
pub(crate) fn run(
    arguments: DeployArguments,
    program: &Program,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let out = checked_directory(&arguments.out)?;
    let name = program.service_name();

    if std::fs::read_to_string("Cargo.toml").is_ok_and(|manifest| program.is_foreign_to(&manifest)) {
        return Err(CliError::Usage(
            "these files would deploy ringwork without this project's modules; run 'cargo run -- deploy' instead"
                .to_owned(),
        ));
    }

    if arguments.backup.is_some() && !program.has_s3() {
        return Err(CliError::Usage(
            "--backup needs a program with S3; add features = [\"s3\"] to ringwork in its Cargo.toml"
                .to_owned(),
        ));
    }
    let program = &program.with_bucket(arguments.backup.clone());
    let credentials = format!("{out}/{}", bucket::CREDENTIALS_FILE);

    let (files, next) = match arguments.orchestrator {
        Orchestrator::Compose { nodes } => {
            let next = match Path::new(&out).join("compose.yaml").exists() {
                true => format!("{out}/release.sh"),
                false => format!("docker compose -f {out}/compose.yaml up --build --wait"),
            };
            (program.compose(&out, nodes), vec![next])
        }
        Orchestrator::Kubernetes { image } => {
            let mut next = vec![
                format!("docker build -f {out}/Dockerfile -t {image} --push ."),
                format!("kubectl create secret generic {name} --from-file={out}/secret"),
            ];
            if arguments.backup.is_some() {
                next.push(format!("kubectl create secret generic {name}-s3 --from-env-file={credentials}"));
            }
            next.push(format!("helm install {name} {out}/chart --wait --timeout 1h"));
            (program.kubernetes(&out, &image), next)
        }
        Orchestrator::Systemd { hosts, operations } => {
            if let Some(twice) =
                hosts.iter().enumerate().find(|(number, host)| hosts[..*number].contains(host))
            {
                return Err(CliError::Usage(format!(
                    "{} is named twice; each node needs its own machine",
                    twice.1
                )));
            }
            let operations = operations.unwrap_or_else(|| hosts[0].clone());
            let next =
                vec![program.build_command(), format!("{out}/systemd/install.sh {}", program.built_path())];
            (program.systemd(&out, &Machines { hosts, operations }), next)
        }
    };

    let directory = Path::new(&out);
    match &arguments.backup {
        Some(_) if arguments.force => {}
        Some(address) => bucket::refuse_kept_target(directory, &files, address)?,
        None if arguments.force && Path::new(&credentials).exists() => {
            return Err(CliError::Usage(format!(
                "this would move the archive from its bucket to a volume; repeat --backup, or remove {credentials}"
            )));
        }
        None => {}
    }
    if !arguments.force && std::env::var(bucket::AWAIT_RESTORE).is_ok_and(|value| !value.is_empty()) {
        bucket::refuse_kept_without_await(directory, &files)?;
    }
    if arguments.backup.is_some() {
        let verb = if bucket::store_credentials(Path::new(&credentials))? { "wrote" } else { "kept " };
        write_line(
            output,
            &format!("{verb} {credentials}; it has the keys of the bucket, and git ignores it"),
        )?;
    }

    for file in &files {
        let path = directory.join(&file.path);
        let line = match write(directory, file, arguments.force)? {
            true => format!("wrote {}", path.display()),
            false => format!("kept  {}, which differs; --force replaces it", path.display()),
        };
        write_line(output, &line)?;
    }

    let secret = directory.join("secret");
    let verb = if secret::create(&secret, &name)? { "wrote" } else { "kept " };
    write_line(output, &format!("{verb} {}; it gives full access, and git ignores it", secret.display()))?;
    write_line(output, &format!("Next:\n  {}", next.join("\n  ")))
}

/// Writes a file below a directory. Returns false if it keeps another text that is there.
pub fn write(directory: &Path, file: &File, replaces: bool) -> Result<bool, CliError> {
    let path = directory.join(&file.path);
    let written = || {
        if !replaces && path.try_exists()? && std::fs::read(&path)? != file.text.as_bytes() {
            return Ok(false);
        }

        path.parent().map(std::fs::create_dir_all).transpose()?;
        std::fs::write(&path, &file.text)?;

        // Containers read these files as another user, whatever the umask is here.
        let mode = if file.text.starts_with("#!") { 0o755 } else { 0o644 };
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).map(|()| true)
    };
    written().map_err(|error| CliError::Failed(format!("{} cannot be written: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_that_would_need_quoting_are_refused() {
        assert_eq!(checked_directory(Path::new("./config/deploy/")).unwrap(), "config/deploy");
        for out in [".", "../deploy", "/deploy", "my files", "-x"] {
            assert!(checked_directory(Path::new(out)).is_err(), "{out}");
        }

        assert_eq!(
            ["N1.Example", "[fd00::1]"].map(|host| checked_host(host).unwrap()),
            ["n1.example", "fd00::1"]
        );
        for host in ["ann@n1", "n1:22", "n1;reboot", "0.0.0.0", ""] {
            assert!(checked_host(host).is_err(), "{host}");
        }
        assert!(
            checked_image("registry.example:5000/shop@sha256:0a").is_ok() && checked_image("a\"b").is_err()
        );
    }

    #[test]
    fn ringwork_does_not_deploy_itself_in_place_of_a_project() {
        let [own, shop] = ["ringwork", "shop"].map(|name| Program::new(name, |_| true));
        let manifest = "[package]\nname = \"shop\"\n";

        assert!(own.is_foreign_to(manifest) && !shop.is_foreign_to(manifest));
        assert!(!own.is_foreign_to("[package]\r\nname = \"ringwork\"\r\n"));
    }

    #[test]
    fn an_edited_file_is_replaced_only_on_request() {
        let directory = tempfile::tempdir().unwrap();
        let file = |text: &str| File { path: "chart/values.yaml".to_owned(), text: text.to_owned() };
        let text = || std::fs::read_to_string(directory.path().join("chart/values.yaml")).unwrap();

        assert!(write(directory.path(), &file("edited"), false).unwrap());
        assert!(!write(directory.path(), &file("new"), false).unwrap() && text() == "edited");
        assert!(write(directory.path(), &file("new"), true).unwrap() && text() == "new");
    }
}
