//! `ringwork new`: creates a project with a module, its tests and a script for a local cluster. The module is the
//! example from the guide for items, for actors or for entities.

mod sources;

pub(crate) use sources::vendor;

use ringwork_core::module::vnode::is_service_name;
use ringwork_node::command::client::{CliError, write_line};
use ringwork_node::internal::cli::deploy;
use serde_json::Value;
use sources::{Source, VENDORED};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

const MODULE: &str = include_str!("../examples/notes.rs");
/// The name of the example's module.
const EXAMPLE: &str = "notes";
/// The same for `--actor`, and the clients of its test.
const ACTOR: &str = include_str!("../examples/memory_chat.rs");
const ACTOR_EXAMPLE: &str = "log";
const ACTOR_CLIENTS: &str = include_str!("../tests/examples/chat_clients.rs");
const ACTOR_TEST: &str = "
#[cfg(test)]
mod clients;

#[test]
fn no_message_is_lost_while_nodes_fail() {
    ringwork_sim::simulate(0..2, clients::Writers::<Chat>::default);
}
";
/// The same for `--entity`.
const ENTITY: &str = include_str!("../examples/bank.rs");
const ENTITY_EXAMPLE: &str = "accounts";
const ENTITY_TESTS: &str = include_str!("../tests/examples/bank_tests.rs");
/// The same for `--web`, and its page.
const WEB: &str = include_str!("../examples/rooms.rs");
const WEB_TESTS: &str = include_str!("../tests/examples/rooms_tests.rs");
const WEB_FILES: [(&str, &str); 5] = [
    ("web/index.html", include_str!("../examples/rooms-page/index.html")),
    ("web/page.css", include_str!("../examples/rooms-page/page.css")),
    ("web/page.js", include_str!("../examples/rooms-page/page.js")),
    ("web/login.js", include_str!("../examples/rooms-page/login.js")),
    ("build.rs", WEB_BUILD_SCRIPT),
];
const WEB_BUILD_SCRIPT: &str = r#"//! Lets cargo notice files that are added to the page.

fn main() {
    println!("cargo::rerun-if-changed=web");
}
"#;
const WEB_DEPENDENCY: &str =
    r#"schemars = { version = "1", default-features = false, features = ["std", "derive"] }"#;
/// How the `main` of an example begins, and that of a project. Entities state the name and version by themselves.
const EXAMPLE_MAIN: &str = "ringwork::program::run(Modules::default()";
const PROJECT_MAIN: &str = concat!(
    r#"let modules = Modules::default().program(env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"));"#,
    "\n    ringwork::program::run(modules"
);
const README: &str = include_str!("create/README.md");
/// The end of each project's Cargo.toml.
const PROFILES: &str = include_str!("create/profiles.toml");
/// Makes a project a workspace of its own. The copy of ringwork is one, too.
const OWN_WORKSPACE: &str = "\n[workspace]\nexclude = [\"vendor\"]\n";
const ENTITY_PROFILES: &str = include_str!("create/entity_profiles.toml");
/// The modules and routes of a node, the dependencies of a project, and the names that cargo reserves.
const TAKEN: &str = "admin buckets chat health kv mapred metrics ping riak search solr stats types \
    actix alloc core ringwork serde std test \
    build deps examples incremental";

const NEW_HELP: &str = "\
Example:
  ringwork new accounts --entity
  cd accounts
  cargo test                # its methods, and clients while simulated nodes fail
  ./three-nodes.sh          # a cluster on this machine
  curl --json '{\"cents\": 500}' http://127.0.0.1:8110/accounts/ann/deposit";

/// Arguments of `ringwork new`.
#[derive(Debug, clap::Args)]
#[command(after_help = NEW_HELP)]
pub struct NewArguments {
    /// The name of the project, of its module and of its routes: lower-case letters and digits.
    #[arg(value_parser = checked_name)]
    name: String,
    /// Write the module as an actix actor, instead of as items.
    #[arg(long)]
    actor: bool,
    /// Write an entity: a struct with methods for each key, whose calls are linearizable.
    #[arg(long, conflicts_with = "actor")]
    entity: bool,
    /// Write chat rooms with a web page, a login and guards.
    #[arg(long, requires = "entity")]
    web: bool,
    /// The checkout of ringwork that is copied into the project. By default ../ringwork, or else the sources of this
    /// program.
    #[arg(long, value_name = "DIR")]
    ringwork: Option<PathBuf>,
    /// Depend on that checkout by a relative path, instead of copying it. No image can be built then.
    #[arg(long)]
    link: bool,
    /// Depend on ringwork in this git repository, instead of copying it.
    #[arg(long, value_name = "URL", conflicts_with_all = ["ringwork", "link"])]
    git: Option<String>,
    /// The commit or tag in that repository. By default its newest commit, which Cargo.lock then records.
    #[arg(long, value_name = "REVISION", requires = "git")]
    rev: Option<String>,
}

fn checked_name(name: &str) -> Result<String, String> {
    let is_name = is_service_name(name) && name.starts_with(|first: char| first.is_ascii_lowercase());
    match (is_name, TAKEN.split(' ').any(|taken| taken == name)) {
        (true, false) => Ok(name.to_owned()),
        (true, true) => Err("this name is taken; choose another one".to_owned()),
        (false, _) => Err("1 to 32 lower-case letters and digits, starting with a letter".to_owned()),
    }
}

/// Creates the project in a directory with the same name.
pub fn run(arguments: NewArguments, output: &mut impl Write) -> Result<(), CliError> {
    let NewArguments { name, actor, entity, web, ringwork, link, git, rev } = arguments;
    if entity && name == "entities" || web && name == "schemars" {
        return Err(CliError::Usage("this name is taken; choose another one".to_owned()));
    }
    let checkout = match sources::checkout(ringwork.as_deref(), Path::new(env!("CARGO_MANIFEST_DIR"))) {
        Err(_) if git.is_some() => None,
        found => Some(found?),
    };

    // The project begins with the versions that ringwork was tested with. Cargo drops those that it does not need.
    let read = |file: PathBuf| {
        let unreadable = |error| CliError::Failed(format!("{} cannot be read: {error}", file.display()));
        fs::read_to_string(&file).map_err(unreadable)
    };
    let versions = checkout.as_ref().map(|checkout| read(checkout.join("Cargo.lock"))).transpose()?;

    let directory = Path::new(&name);
    let failed = |error: std::io::Error| CliError::Failed(format!("{name} cannot be created: {error}"));
    fs::create_dir(directory).map_err(failed)?;
    fs::create_dir(directory.join("src")).map_err(failed)?;
    let script = directory.join("three-nodes.sh");
    let (code, tests) = match () {
        () if web => (web_module(&name), Some(("src/tests.rs", WEB_TESTS.to_owned()))),
        () if entity => {
            (entity_module(&name), Some(("src/tests.rs", ENTITY_TESTS.replace(ENTITY_EXAMPLE, &name))))
        }
        () if actor => (actor_module(&name), Some(("src/clients.rs", ACTOR_CLIENTS.to_owned()))),
        () => (module(&name), None),
    };
    let manifest = if web {
        web_manifest
    } else if entity {
        entity_manifest
    } else {
        manifest
    };
    let files = [
        (directory.join("Cargo.toml"), manifest_with(&name, "")),
        (directory.join("src/main.rs"), code),
        (directory.join(".gitignore"), "/target\n/dev-data\n".to_owned()),
        (directory.join("README.md"), README.replace("@NAME@", &name)),
        (script.clone(), script_text(entity)),
    ];
    let optional = tests.into_iter().chain(versions.map(|versions| ("Cargo.lock", versions)));
    for (file, text) in files.into_iter().chain(optional.map(|(file, text)| (directory.join(file), text))) {
        fs::write(file, text).map_err(failed)?;
    }
    for file in deploy::Program::new(&name, |_| false).image("deploy") {
        deploy::write(&directory.join("deploy"), &file, false)?;
    }

    // A copy in the directory of a workspace would become a part of that workspace.
    let project = directory.canonicalize().map_err(failed)?;
    let workspace = workspace_of(&project);
    let source = match (git, checkout.unwrap_or_default()) {
        (Some(url), _) => Source::Git { url, revision: rev },
        (None, checkout) if link || matches!(workspace, Workspace::Joined(_)) => {
            Source::Path(sources::relative(&project, &checkout))
        }
        (None, checkout) => {
            sources::copy(&checkout, &directory.join(VENDORED)).map_err(failed)?;
            Source::Path(VENDORED.into())
        }
    };
    let own_workspace = if matches!(workspace, Workspace::Around(_)) { OWN_WORKSPACE } else { "" };
    fs::write(directory.join("Cargo.toml"), manifest(&name, &source) + own_workspace).map_err(failed)?;
    if web {
        write_page(directory, &name).map_err(failed)?;
    }
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).map_err(failed)?;
    }

    if let Some(note) = workspace.note() {
        write_line(output, &note)?;
    }
    let page = if web { "\nThen open http://127.0.0.1:8110/ in two tabs." } else { "" };
    write_line(output, &format!("Created {name}. Next:\n  cd {name}\n  cargo test\n  ./three-nodes.sh{page}"))
}

/// The workspace in whose directory a project lies.
#[derive(PartialEq, Eq, Debug)]
enum Workspace {
    None,
    /// Cargo refuses such a project, unless it is a workspace of its own.
    Around(PathBuf),
    /// Cargo ignores the profiles of a member.
    Joined(PathBuf),
}

/// The directory must be canonical, and have a manifest.
fn workspace_of(directory: &Path) -> Workspace {
    let is_workspace = |parent: &&Path| {
        let manifest = fs::read_to_string(parent.join("Cargo.toml")).unwrap_or_default();
        manifest.lines().any(|line| line.trim_start().starts_with("[workspace"))
    };
    let Some(workspace) = directory.ancestors().skip(1).find(is_workspace) else { return Workspace::None };

    // Members can be patterns, so cargo is asked.
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version", "1"];
    let answer = Command::new("cargo").args(arguments).current_dir(directory).output().map(|it| it.stdout);
    let metadata: Value = serde_json::from_slice(&answer.unwrap_or_default()).unwrap_or_default();

    match metadata["workspace_root"].as_str() {
        Some(root) if Path::new(root) == directory => Workspace::None,
        Some(_) => Workspace::Joined(workspace.to_owned()),
        None => Workspace::Around(workspace.to_owned()),
    }
}

impl Workspace {
    /// What the user should know.
    fn note(&self) -> Option<String> {
        match self {
            Self::None => None,
            Self::Around(root) => Some(format!(
                "The project is no member of the workspace in {}, so its Cargo.toml ends with a [workspace] of its \
                 own.",
                root.display()
            )),
            Self::Joined(root) => Some(format!(
                "The project is a member of the workspace in {}. Cargo ignores its Cargo.lock and its profiles: move \
                 the profiles to the workspace's Cargo.toml. It has no copy of ringwork; see docs/deploy.md.",
                root.display()
            )),
        }
    }
}

fn script_text(is_entity: bool) -> String {
    let (reason, features) = match is_entity {
        true => (
            "# With the feature that `cargo test` has, both use the same build.\n",
            " --features ringwork/simulation",
        ),
        false => ("", ""),
    };
    format!(
        "#!/bin/sh\n# Three nodes on this machine; Ctrl-C stops them.\n{reason}\
         cd \"$(dirname \"$0\")\" && exec cargo run{features} -- dev \"$@\"\n"
    )
}

fn module(name: &str) -> String {
    renamed((MODULE, EXAMPLE), name, "items")
}

fn actor_module(name: &str) -> String {
    renamed((ACTOR, ACTOR_EXAMPLE), name, "actors") + ACTOR_TEST
}

fn entity_module(name: &str) -> String {
    let code = ENTITY.replace(ENTITY_EXAMPLE, name);
    code.split_inclusive('\n').filter(|line| !line.starts_with("#[path")).collect()
}

fn web_module(name: &str) -> String {
    let code = WEB.replace("rooms-page", "../web").replace(", version = 2", "");
    let code = code.replace("\"rooms\"", &format!("{name:?}")).replace(".rooms]", &format!(".{name}]"));
    code.split_inclusive('\n')
        .filter(|line| !line.starts_with("#[path") && !line.starts_with("// Version"))
        .collect()
}

fn web_manifest(name: &str, ringwork: &Source) -> String {
    entity_manifest(name, ringwork).replacen("\nserde =", &format!("\n{WEB_DEPENDENCY}\nserde ="), 1)
}

fn write_page(directory: &Path, name: &str) -> std::io::Result<()> {
    fs::create_dir(directory.join("web"))?;
    WEB_FILES.iter().try_for_each(|(file, text)| fs::write(directory.join(file), text.replace("rooms", name)))
}

fn entity_manifest(name: &str, ringwork: &Source) -> String {
    let source = ringwork.of_crate("actors/entity");
    let dependencies = format!(
        r#"[dependencies]
ringwork = {{ package = "ringwork-entity", {source} }}
serde = {{ version = "1", features = ["derive"] }}

[dev-dependencies]
ringwork = {{ package = "ringwork-entity", {source}, features = ["simulation"] }}"#
    );
    manifest_with(name, &dependencies) + ENTITY_PROFILES
}

/// The code of an example, with the project's name as its service and in its routes.
fn renamed((code, example): (&str, &str), name: &str, page: &str) -> String {
    let head = format!("//! The module {name}: docs/{page}.md of ringwork explains each part.\n\n");
    let code = code.split_once("\n\n").map_or(code, |(_, code)| code);
    let quoted =
        |before: &str, after: &str| (format!("{before}{example}{after}"), format!("{before}{name}{after}"));
    let (service, own_service) = quoted("str = \"", "\"");
    let (route, own_route) = quoted("\"/", "/");
    head + &code
        .replace(&service, &own_service)
        .replace(&route, &own_route)
        .replace(EXAMPLE_MAIN, PROJECT_MAIN)
}

fn manifest(name: &str, ringwork: &Source) -> String {
    let node = ringwork.of_crate("actors/node");
    let simulator = ringwork.of_crate("actors/sim");
    let dependencies = format!(
        r#"[dependencies]
# A node without chat, kv and search. To have them, too, remove `package` and any `/actors/node`.
ringwork = {{ package = "ringwork-node", {node} }}
actix = "0.13"
actix-web = {{ version = "4.18", default-features = false }}
serde = {{ version = "1", features = ["derive"] }}
serde_json = "1"

[dev-dependencies]
ringwork-sim = {{ {simulator} }}"#
    );
    manifest_with(name, &dependencies)
}

fn manifest_with(name: &str, dependencies: &str) -> String {
    format!(
        r#"[package]
name = "{name}"
version = "0.1.0"
edition = "2024"

{dependencies}

{PROFILES}"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_has_its_own_names() {
        let code = module("shop");
        assert!(code.contains("SERVICE: &'static str = \"shop\"") && code.contains("\"/shop/{user}\""));
        assert!(!code.contains("\"/notes") && code.starts_with("//! The module shop"));
        let code = actor_module("shop");
        assert!(code.contains("SERVICE: &str = \"shop\"") && code.contains("\"/shop/{user}\""));
        let code = entity_module("shop");
        assert!(code.contains("entity(\"shop\")") && code.ends_with("#[cfg(test)]\nmod tests;\n"));
        let git =
            Source::Git { url: "https://git.example/ringwork".to_owned(), revision: Some("v1".to_owned()) };
        let manifest_of_git = entity_manifest("shop", &git).parse::<toml::Table>().unwrap();
        assert_eq!(manifest_of_git["dependencies"]["ringwork"]["rev"].as_str(), Some("v1"));
        assert!(manifest("shop", &Source::Path("a \"b".into())).parse::<toml::Table>().is_ok());
    }

    #[test]
    fn a_project_without_entities_states_its_version() {
        assert!(module("shop").contains(PROJECT_MAIN) && actor_module("shop").contains(PROJECT_MAIN));
    }

    #[test]
    fn a_project_fits_into_a_workspace() {
        let root = tempfile::tempdir().unwrap();
        let workspace_for = |path: &str| {
            let directory = root.path().join(path);
            fs::create_dir_all(directory.join("src")).unwrap();
            fs::write(directory.join("src/main.rs"), "").unwrap();
            fs::write(directory.join("Cargo.toml"), manifest_with("shop", "")).unwrap();
            workspace_of(&directory.canonicalize().unwrap())
        };
        assert_eq!(workspace_for("alone"), Workspace::None);

        fs::write(root.path().join("Cargo.toml"), "[workspace]\nmembers = [\"crates/*\"]\n").unwrap();
        assert!(matches!(workspace_for("crates/shop"), Workspace::Joined(_)));
        assert!(matches!(workspace_for("shop"), Workspace::Around(_)));

        fs::write(root.path().join("shop/Cargo.toml"), manifest_with("shop", "") + OWN_WORKSPACE).unwrap();
        assert_eq!(workspace_of(&root.path().join("shop").canonicalize().unwrap()), Workspace::None);
    }

    #[test]
    fn names_that_no_module_can_have_are_refused() {
        for name in ["", "Shop", "my-shop", "1shop", "core", "health", "kv", "solr", &"a".repeat(33)] {
            assert!(checked_name(name).is_err(), "{name}");
        }
        assert!(checked_name("shop2").is_ok());
    }
}
