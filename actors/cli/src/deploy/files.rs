//! The files for each orchestrator, made from the templates beside this one. In a template, `@NAME@` stands for a
//! value. A line that ends with ` #?MODULE` is only for programs with that module, and ` #?!MODULE` for the others.
//! ` #?s3` asks in the same way whether the archive is in a bucket, and ` #?pgo` whether the program is ringwork's own,
//! which has a script for profile-guided optimization.

macro_rules! template {
    ($name:literal) => {
        include_str!(concat!("templates/", $name))
    };
}

/// The name of ringwork's own program, which is built with other flags than a project.
const RINGWORK: &str = "ringwork";
/// The seeds of a cluster under systemd, which are also its expected nodes.
const SEEDS: usize = 3;
/// The longest name of a Linux user. Kubernetes has room for the suffixes after that.
const NAME_CHARACTERS_MAX: usize = 32;

/// The modules that the templates ask for, by the names of their commands.
const OPTIONAL_MODULES: [&str; 2] = ["entities", "kv"];

const CHART: [(&str, &str); 11] = [
    ("Chart.yaml", template!("chart/Chart.yaml")),
    ("values.yaml", template!("chart/values.yaml")),
    ("values.schema.json", template!("chart/values.schema.json")),
    ("alerts.yml", template!("alerts.yml")),
    ("templates/_helpers.tpl", template!("chart/templates/_helpers.tpl")),
    ("templates/nodes.yaml", template!("chart/templates/nodes.yaml")),
    ("templates/network.yaml", template!("chart/templates/network.yaml")),
    ("templates/resize.yaml", template!("chart/templates/resize.yaml")),
    ("templates/backup.yaml", template!("chart/templates/backup.yaml")),
    ("templates/restore.yaml", template!("chart/templates/restore.yaml")),
    ("templates/monitoring.yaml", template!("chart/templates/monitoring.yaml")),
];

/// A file to be written.
pub struct File {
    /// Below the directory of the deployment.
    pub path: String,
    /// Its content.
    pub text: String,
}

/// The program that is deployed.
pub struct Program {
    name: String,
    modules: Vec<&'static str>,
    /// The address of the archive, unless it is on a volume.
    bucket: Option<String>,
}

/// The machines of a cluster under systemd.
pub(super) struct Machines {
    pub(super) hosts: Vec<String>,
    /// It keeps the backups and runs Prometheus.
    pub(super) operations: String,
}

/// A host as it is written before a port.
pub(super) fn in_url(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

impl Program {
    /// A program with this name of its executable, and with the modules whose commands it has.
    pub fn new(name: &str, has_command: impl Fn(&str) -> bool) -> Self {
        Self {
            name: name.to_owned(),
            modules: OPTIONAL_MODULES.into_iter().filter(|it| has_command(it)).collect(),
            bucket: None,
        }
    }

    pub(super) fn with_bucket(&self, bucket: Option<String>) -> Self {
        Self { name: self.name.clone(), modules: self.modules.clone(), bucket }
    }

    /// Whether the program that the files build can use a bucket.
    pub(super) fn has_s3(&self) -> bool {
        self.name == RINGWORK || ringwork_backup::storage::HAS_S3
    }

    /// Its name in a form that images, Kubernetes objects and Linux users can have.
    pub(super) fn service_name(&self) -> String {
        let words = self.name.split(|character: char| !character.is_ascii_alphanumeric());
        let mut name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-").to_ascii_lowercase();

        // YAML would read these as other things than texts.
        let is_keyword =
            ["true", "false", "null", "yes", "no", "on", "off", "y", "n"].contains(&name.as_str());
        if is_keyword || !name.starts_with(|first: char| first.is_ascii_alphabetic()) {
            name.insert_str(0, "app-");
        }
        name.truncate(NAME_CHARACTERS_MAX);
        name.trim_end_matches('-').to_owned()
    }

    /// The profile, and the further flags of cargo. A new project's Cargo.lock is pruned by its first build, so it
    /// cannot have `--locked`.
    fn build(&self) -> (&'static str, &'static str) {
        if self.name == RINGWORK { ("dist", "--locked --features s3,otel ") } else { ("release", "") }
    }

    /// Whether this is ringwork's own program, and the manifest is of a project that has another one.
    pub(super) fn is_foreign_to(&self, manifest: &str) -> bool {
        self.name == RINGWORK && !manifest.lines().any(|line| line.trim() == r#"name = "ringwork""#)
    }

    pub(super) fn build_command(&self) -> String {
        let (profile, flags) = self.build();
        format!("cargo build --profile {profile} {flags}--bin {}", self.name)
    }

    pub(super) fn built_path(&self) -> String {
        format!("target/{}/{}", self.build().0, self.name)
    }

    fn render(&self, path: &str, template: &str, out: &str, values: &[(&str, &str)]) -> File {
        let mut text = String::new();
        for line in template.lines() {
            let (line, condition) =
                line.rsplit_once(" #?").map_or((line, None), |(line, it)| (line, Some(it)));
            let holds = |condition: &str| {
                let has_it = match condition.trim_start_matches('!') {
                    "s3" => self.bucket.is_some(),
                    "pgo" => self.name == RINGWORK,
                    module => {
                        debug_assert!(OPTIONAL_MODULES.contains(&module), "a template asks for {module}");
                        self.modules.contains(&module)
                    }
                };
                has_it != condition.starts_with('!')
            };
            if condition.is_none_or(holds) {
                text.extend([line, "\n"]);
            }
        }

        let name = self.service_name();
        let root = Vec::from_iter(out.split('/').map(|_| "..")).join("/");
        let (profile, _) = self.build();
        let common = [
            ("PROGRAM", self.name.as_str()),
            ("NAME", &name),
            ("OUT", out),
            ("BUCKET", self.bucket.as_deref().unwrap_or_default()),
            ("ROOT", &root),
            ("RUST", env!("CARGO_PKG_RUST_VERSION")),
            ("PROFILE", profile),
            ("ROLLOUT", template!("rollout.sh").trim_end()),
            ("HARDENING", template!("systemd/hardening").trim_end()),
        ];
        for (key, value) in common.iter().chain(values) {
            text = text.replace(&format!("@{key}@"), value);
        }
        File { path: path.to_owned(), text }
    }

    /// The files that build the image. `out` is their directory, from the root of the project.
    pub fn image(&self, out: &str) -> Vec<File> {
        vec![
            self.render("Dockerfile", template!("Dockerfile"), out, &[]),
            self.render("Dockerfile.dockerignore", template!("dockerignore"), out, &[]),
            ignored_by_git(),
        ]
    }

    pub(super) fn compose(&self, out: &str, nodes: u16) -> Vec<File> {
        let list =
            |text_of: &dyn Fn(u16) -> String, between| Vec::from_iter((1..=nodes).map(text_of)).join(between);
        let service_of = |number: u16| {
            let [port, protobuf_port] =
                [8098, 8087].map(|first: u16| (first + 10 * (number - 1)).to_string());
            let own = [("NODE", &*format!("n{number}")), ("PORT", &port), ("PROTOBUF_PORT", &protobuf_port)];
            self.render("", template!("compose-node.yaml"), out, &own).text.trim_end().to_owned()
        };

        let services = list(&service_of, "\n");
        let volumes = list(&|number| format!("  n{number}:"), "\n");
        let targets = list(&|number| format!("\"n{number}:8098\""), ", ");
        let scraped = [("CREDENTIALS", "/run/secrets"), ("TARGETS", &targets)];

        let mut files = self.image(out);
        files.extend([
            self.render(
                "compose.yaml",
                template!("compose.yaml"),
                out,
                &[("NODES", &services), ("VOLUMES", &volumes)],
            ),
            self.render("release.sh", template!("release.sh"), out, &[]),
            self.render("prometheus.yml", template!("prometheus.yml"), out, &scraped),
            self.render("alerts.yml", template!("alerts.yml"), out, &[]),
        ]);
        files
    }

    pub(super) fn kubernetes(&self, out: &str, image: &str) -> Vec<File> {
        let render =
            |(path, template)| self.render(&format!("chart/{path}"), template, out, &[("IMAGE", image)]);
        self.image(out).into_iter().chain(CHART.map(render)).collect()
    }

    pub(super) fn systemd(&self, out: &str, Machines { hosts, operations }: &Machines) -> Vec<File> {
        let name = self.service_name();
        let list = |count, before: &str, after: &str, between| {
            let items = hosts.iter().take(count).map(|host| format!("{before}{}{after}", in_url(host)));
            Vec::from_iter(items).join(between)
        };
        let values = [
            ("SSH_HOSTS", hosts.join(" ")),
            ("OPERATIONS", operations.clone()),
            ("SEEDS", list(SEEDS, "\"", ":8099\"", ", ")),
            ("EXPECTED", SEEDS.to_string()),
            ("URLS", list(SEEDS, "https://", ":8098", ",")),
            ("FIRST_URL", list(1, "https://", ":8098", "")),
            ("TARGETS", list(hosts.len(), "\"", ":8098\"", ", ")),
            ("CREDENTIALS", format!("/run/credentials/{name}-prometheus.service")),
        ];
        let values = values.each_ref().map(|(key, value)| (*key, value.as_str()));
        let render = |path: &str, template, more: &[(&str, &str)]| {
            self.render(&format!("systemd/{path}"), template, out, &[&values, more].concat())
        };

        let mut files = vec![
            ignored_by_git(),
            render("install.sh", template!("systemd/install.sh"), &[]),
            render("restore.sh", template!("systemd/restore.sh"), &[]),
            render(&format!("{name}.service"), template!("systemd/node.service"), &[]),
            render(&format!("{name}-backup.service"), template!("systemd/backup.service"), &[]),
            render(&format!("{name}-prometheus.service"), template!("systemd/prometheus.service"), &[]),
            render("prometheus.yml", template!("prometheus.yml"), &[]),
            render("alerts.yml", template!("alerts.yml"), &[]),
        ];
        for host in hosts {
            // The name must not depend on the place in the list, from which machines are removed later.
            let name = host.replace(':', "-");
            let any_address = if host.contains(':') { "[::]" } else { "0.0.0.0" };
            let own =
                [("NODE", name.trim_matches('-')), ("HOST", &in_url(host)), ("ANY_ADDRESS", any_address)];
            files.push(render(&format!("{host}.toml"), template!("systemd/node.toml"), &own));
        }
        files
    }
}

fn ignored_by_git() -> File {
    File { path: ".gitignore".to_owned(), text: "/secret*\n".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_server::settings::{Settings, Sources, production};

    fn all_files(program: &Program) -> Vec<File> {
        let hosts = ["10.0.0.1", "n2.example", "fd00::3", "10.0.0.4"].map(str::to_owned).into();
        let mut files = program.systemd("deploy", &Machines { hosts, operations: "ops".to_owned() });
        files.extend(program.compose("deploy", 5).into_iter().chain(program.kubernetes("deploy", "shop:1")));
        files
    }

    #[test]
    fn no_marker_is_left_and_every_program_gets_an_archive() {
        for (has_entities, bucket) in [(false, None), (true, None), (false, Some("s3://b/shop"))] {
            let program = Program::new("My_Shop", |module| has_entities && module == "entities");
            let files = all_files(&program.with_bucket(bucket.map(str::to_owned)));
            for File { path, text } in &files {
                let is_marker = |part: &str| part.starts_with(|first: char| first.is_ascii_uppercase());
                assert!(!text.contains("#?") && !text.split('@').skip(1).any(is_marker), "{path}");
                assert!(!text.contains("8087"), "{path}");
            }

            let services = files.iter().filter(|file| !file.path.ends_with("alerts.yml"));
            let archives = services.filter(|file| file.text.contains("--follow")).count();
            let in_bucket = files.iter().filter(|file| file.text.contains("s3://b/shop")).count();
            assert_eq!((archives, in_bucket), (3, if bucket.is_some() { 4 } else { 0 }));
        }
    }

    #[test]
    fn the_settings_of_each_machine_are_valid() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = all_files(&Program::new("shop", |_| false));
        files.retain(|file| file.path.ends_with(".toml"));
        assert_eq!(files.len(), 4);

        for file in files {
            crate::deploy::write(directory.path(), &file, false).unwrap();
            let sources = Sources { file: Some(directory.path().join(&file.path)), ..Sources::default() };
            let settings = Settings::load(&sources).unwrap().settings;
            assert_eq!((production::check(&settings), settings.security.required), (Ok(()), true));
        }
    }

    #[test]
    fn any_name_of_a_program_becomes_a_name_for_kubernetes() {
        for (name, expected) in
            [("My_Shop.v2", "my-shop-v2"), ("2048", "app-2048"), ("_", "app"), ("no", "app-no")]
        {
            assert_eq!(Program::new(name, |_| false).service_name(), expected);
        }
    }
}
