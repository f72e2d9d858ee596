//! `ringwork new`: creates a project with a module, its tests and a script for a local cluster. The module is the
//! example from the guide for items, for actors or for entities.

use crate::settings::toml_value;
use ringwork_core::module::vnode::is_service_name;
use ringwork_node::command::client::{CliError, write_line};
use serde_json::Value;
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
/// The end of each project's Cargo.toml.
const PROFILES: &str = include_str!("create/profiles.toml");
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
    /// A checkout of ringwork. By default ../ringwork, or else the one from which this program was built.
    #[arg(long, value_name = "DIR")]
    ringwork: Option<PathBuf>,
}

fn checked_name(name: &str) -> Result<String, String> {
    let is_name = is_service_name(name) && name.starts_with(|first: char| first.is_ascii_lowercase());
    match (is_name, TAKEN.split(' ').any(|taken| taken == name)) {
        (true, false) => Ok(name.to_owned()),
        (true, true) => Err("this name is taken; choose another one".to_owned()),
        (false, _) => Err("1 to 32 lower-case letters and digits, starting with a letter".to_owned()),
    }
}

/// The checkout on which the project depends.
fn checkout(named: Option<&Path>, built_from: &Path) -> Result<PathBuf, CliError> {
    let found =
        |path: &Path| path.canonicalize().ok().filter(|path| path.join("actors/sim/Cargo.toml").exists());

    let (path, why) = match named {
        Some(path) => (found(path), format!("{} is not a checkout of ringwork", path.display())),
        None => (
            found(Path::new("../ringwork")).or_else(|| found(built_from)),
            format!(
                "this program was built from {}, and there is no checkout of ringwork",
                built_from.display()
            ),
        ),
    };
    path.ok_or_else(|| CliError::Usage(format!("{why}: name one with --ringwork DIR")))
}

/// Creates the project in a directory with the same name.
pub fn run(arguments: NewArguments, output: &mut impl Write) -> Result<(), CliError> {
    let NewArguments { name, actor, entity, web, ringwork } = arguments;
    if entity && name == "entities" || web && name == "schemars" {
        return Err(CliError::Usage("this name is taken; choose another one".to_owned()));
    }
    let ringwork = checkout(ringwork.as_deref(), Path::new(env!("CARGO_MANIFEST_DIR")))?;

    // The project begins with the versions that ringwork was tested with. Cargo drops those that it does not need.
    let lock_file = ringwork.join("Cargo.lock");
    let versions = fs::read_to_string(&lock_file)
        .map_err(|error| CliError::Failed(format!("{} cannot be read: {error}", lock_file.display())))?;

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
        (directory.join("Cargo.toml"), manifest(&name, &ringwork)),
        (directory.join("Cargo.lock"), versions),
        (directory.join("src/main.rs"), code),
        (directory.join(".gitignore"), "/target\n/dev-data\n".to_owned()),
        (script.clone(), script_text(entity)),
    ];
    for (file, text) in files.into_iter().chain(tests.map(|(file, text)| (directory.join(file), text))) {
        fs::write(file, text).map_err(failed)?;
    }
    if web {
        write_page(directory, &name).map_err(failed)?;
    }
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).map_err(failed)?;
    }

    if let Some(note) = fit_into_workspace(directory).map_err(failed)? {
        write_line(output, &note)?;
    }
    let page = if web { "\nThen open http://127.0.0.1:8110/ in two tabs." } else { "" };
    write_line(output, &format!("Created {name}. Next:\n  cd {name}\n  cargo test\n  ./three-nodes.sh{page}"))
}

/// Cargo refuses a project that lies in a workspace without being its member, and ignores the profiles of one that is.
/// Returns what the user should know.
fn fit_into_workspace(directory: &Path) -> std::io::Result<Option<String>> {
    let directory = directory.canonicalize()?;
    let is_workspace = |parent: &&Path| {
        let manifest = fs::read_to_string(parent.join("Cargo.toml")).unwrap_or_default();
        manifest.lines().any(|line| line.trim_start().starts_with("[workspace"))
    };
    let Some(workspace) = directory.ancestors().skip(1).find(is_workspace) else { return Ok(None) };
    let workspace = workspace.display();

    // Members can be patterns, so cargo is asked.
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version", "1"];
    let answer = Command::new("cargo").args(arguments).current_dir(&directory).output().map(|it| it.stdout);
    let metadata: Value = serde_json::from_slice(&answer.unwrap_or_default()).unwrap_or_default();
    Ok(match metadata["workspace_root"].as_str() {
        Some(root) if Path::new(root) == directory => None,
        Some(_) => Some(format!(
            "The project is a member of the workspace in {workspace}. Cargo ignores its Cargo.lock and its profiles: \
             move the profiles to the workspace's Cargo.toml."
        )),
        None => {
            fs::File::options()
                .append(true)
                .open(directory.join("Cargo.toml"))?
                .write_all(b"\n[workspace]\n")?;
            Some(format!(
                "The project is no member of the workspace in {workspace}, so its Cargo.toml ends with a \
                 [workspace] of its own."
            ))
        }
    })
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

fn web_manifest(name: &str, ringwork: &Path) -> String {
    entity_manifest(name, ringwork).replacen("\nserde =", &format!("\n{WEB_DEPENDENCY}\nserde ="), 1)
}

fn write_page(directory: &Path, name: &str) -> std::io::Result<()> {
    fs::create_dir(directory.join("web"))?;
    WEB_FILES.iter().try_for_each(|(file, text)| fs::write(directory.join(file), text.replace("rooms", name)))
}

fn entity_manifest(name: &str, ringwork: &Path) -> String {
    let path = toml_value(&ringwork.join("actors/entity").display().to_string().into());
    let dependencies = format!(
        r#"[dependencies]
ringwork = {{ package = "ringwork-entity", path = {path} }}
serde = {{ version = "1", features = ["derive"] }}

[dev-dependencies]
ringwork = {{ package = "ringwork-entity", path = {path}, features = ["simulation"] }}"#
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

fn manifest(name: &str, ringwork: &Path) -> String {
    let path = |inner: &str| toml_value(&ringwork.join(inner).display().to_string().into());
    let (ringwork, simulator) = (path("actors/node"), path("actors/sim"));
    let dependencies = format!(
        r#"[dependencies]
# A node without chat, kv and search. To have them, too, remove `package` and the `/actors/node` of the path.
ringwork = {{ package = "ringwork-node", path = {ringwork} }}
actix = "0.13"
actix-web = {{ version = "4.18", default-features = false }}
serde = {{ version = "1", features = ["derive"] }}
serde_json = "1"

[dev-dependencies]
ringwork-sim = {{ path = {simulator} }}"#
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
        assert!(entity_manifest("shop", Path::new("/a")).parse::<toml::Table>().is_ok());
        assert!(manifest("shop", Path::new("/a \"b")).parse::<toml::Table>().is_ok());
    }

    #[test]
    fn a_project_without_entities_states_its_version() {
        assert!(module("shop").contains(PROJECT_MAIN) && actor_module("shop").contains(PROJECT_MAIN));
    }

    #[test]
    fn the_checkout_is_found_or_asked_for() {
        let own = Path::new(env!("CARGO_MANIFEST_DIR"));
        assert!(checkout(None, own).unwrap().join("Cargo.lock").exists());

        // A wrong name is not replaced by a guess.
        let refusal = checkout(Some(&own.join("src")), own).unwrap_err().to_string();
        assert!(
            refusal.ends_with("src is not a checkout of ringwork: name one with --ringwork DIR"),
            "{refusal}"
        );
    }

    #[test]
    fn a_project_fits_into_a_workspace() {
        let root = tempfile::tempdir().unwrap();
        let note_for = |path: &str| {
            let directory = root.path().join(path);
            fs::create_dir_all(directory.join("src")).unwrap();
            fs::write(directory.join("src/main.rs"), "").unwrap();
            fs::write(directory.join("Cargo.toml"), manifest_with("shop", "")).unwrap();
            fit_into_workspace(&directory).unwrap().unwrap_or_default()
        };
        assert_eq!(note_for("alone"), "");

        fs::write(root.path().join("Cargo.toml"), "[workspace]\nmembers = [\"crates/*\"]\n").unwrap();
        assert!(note_for("crates/shop").contains("is a member"));
        assert!(note_for("shop").contains("is no member"));
        assert_eq!(fit_into_workspace(&root.path().join("shop")).unwrap(), None, "cargo takes it now");
    }

    #[test]
    fn names_that_no_module_can_have_are_refused() {
        for name in ["", "Shop", "my-shop", "1shop", "core", "health", "kv", "solr", &"a".repeat(33)] {
            assert!(checked_name(name).is_err(), "{name}");
        }
        assert!(checked_name("shop2").is_ok());
    }
}
