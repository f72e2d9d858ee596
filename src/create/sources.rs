//! Where a project gets ringwork from, and `ringwork vendor`, which copies ringwork's sources into a project.

use crate::settings::toml_value;
use ringwork_node::command::client::{CliError, write_line};
use std::fs;
use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};

/// The place of the copy in a project.
pub(super) const VENDORED: &str = "vendor/ringwork";
/// What a build needs, beside the manifest.
const NEEDED: [&str; 7] =
    ["Cargo.lock", "LICENSE", "README.md", "actors", "examples", "src", "tests/examples"];
/// In the manifest, the tests of ringwork itself are listed from this line on.
const FIRST_TEST: &str = "[[test]]";
/// It marks a directory that [`copy`] has written, and may therefore replace.
const MARKER: &str = "VENDORED.txt";
const MARKER_TEXT: &str =
    "A copy of ringwork's sources. 'ringwork vendor' replaces it, with any changes made here.\n";
/// Where packages have the sources, from the directory of the program.
const BESIDE_PROGRAM: &str = "../share/ringwork/source";

/// How a project depends on ringwork.
pub(super) enum Source {
    /// From the root of the project.
    Path(PathBuf),
    Git {
        url: String,
        revision: Option<String>,
    },
}

impl Source {
    /// The keys of the dependency on the crate in this directory of a checkout.
    pub(super) fn of_crate(&self, directory: &str) -> String {
        let quoted = |text: &str| toml_value(&text.into());
        match self {
            Self::Path(root) => format!("path = {}", quoted(&root.join(directory).display().to_string())),
            Self::Git { url, revision } => {
                let revision = revision.as_ref().map(|revision| format!(", rev = {}", quoted(revision)));
                format!("git = {}{}", quoted(url), revision.unwrap_or_default())
            }
        }
    }
}

/// The checkout with this name, or else the one that belongs to this program.
pub(super) fn checkout(named: Option<&Path>, built_from: &Path) -> Result<PathBuf, CliError> {
    let found =
        |path: &Path| path.canonicalize().ok().filter(|path| path.join("actors/sim/Cargo.toml").exists());
    let of_package = || found(&std::env::current_exe().ok()?.parent()?.join(BESIDE_PROGRAM));

    let (path, why) = match named {
        Some(path) => (found(path), format!("{} is not a checkout of ringwork", path.display())),
        None => (
            found(Path::new("../ringwork")).or_else(of_package).or_else(|| found(built_from)),
            format!(
                "this program was built from {}, and there is no checkout of ringwork",
                built_from.display()
            ),
        ),
    };
    path.ok_or_else(|| CliError::Usage(format!("{why}: name one with --ringwork DIR")))
}

/// The way from one directory to another. Both paths are canonical.
pub(super) fn relative(from: &Path, to: &Path) -> PathBuf {
    let shared = from.components().zip(to.components()).take_while(|(one, other)| one == other).count();
    from.components().skip(shared).map(|_| Component::ParentDir).chain(to.components().skip(shared)).collect()
}

/// Copies what a build needs into a directory that does not exist yet.
pub(super) fn copy(checkout: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    fs::write(target.join(MARKER), MARKER_TEXT)?;
    for name in NEEDED {
        copy_tree(&checkout.join(name), &target.join(name))?;
    }

    let manifest = fs::read_to_string(checkout.join("Cargo.toml"))?;
    let lines = manifest.split_inclusive('\n').take_while(|line| line.trim_end() != FIRST_TEST);
    fs::write(target.join("Cargo.toml"), lines.collect::<String>())
}

/// Follows symbolic links, so that the copy has none that leads out of it.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", from.display()));
    let metadata = fs::metadata(from).map_err(named)?;

    if metadata.is_file() {
        let mut copy = fs::File::create_new(to)?;
        io::copy(&mut fs::File::open(from).map_err(named)?, &mut copy)?;
        // Projects that share a target directory then share the build of ringwork, too.
        return copy.set_modified(metadata.modified()?);
    }

    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).map_err(named)? {
        let name = entry?.file_name();
        if name != "target" && name != "node_modules" && !name.as_encoded_bytes().starts_with(b".") {
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

/// Marks all files as changed now. Cargo would take the older ones of another version for built.
fn touch_tree(path: &Path, time: std::time::SystemTime) -> io::Result<()> {
    if path.is_file() {
        return fs::File::options().write(true).open(path)?.set_modified(time);
    }
    fs::read_dir(path)?.try_for_each(|entry| touch_tree(&entry?.path(), time))
}

const VENDOR_HELP: &str = "\
Run it in a project to upgrade its ringwork to that of this program, or of --ringwork.

Example:
  ringwork vendor && cargo test";

/// Arguments of `ringwork vendor`.
#[derive(clap::Args)]
#[command(after_help = VENDOR_HELP)]
pub(crate) struct VendorArguments {
    /// The directory of the copy.
    #[arg(value_name = "DIR", default_value = VENDORED)]
    directory: PathBuf,
    /// The checkout to copy. By default the same as for 'new'.
    #[arg(long, value_name = "DIR")]
    ringwork: Option<PathBuf>,
}

/// Runs `ringwork vendor`.
pub(crate) fn vendor(arguments: VendorArguments, output: &mut impl Write) -> Result<(), CliError> {
    let checkout = checkout(arguments.ringwork.as_deref(), Path::new(env!("CARGO_MANIFEST_DIR")))?;
    replace(&checkout, &arguments.directory)?;
    write_line(
        output,
        &format!("{} has the sources of {}", arguments.directory.display(), checkout.display()),
    )
}

fn replace(checkout: &Path, directory: &Path) -> Result<(), CliError> {
    let failed = |error| CliError::Failed(format!("{} cannot be written: {error}", directory.display()));
    let next = directory.with_extension("next");
    if let Some(other) = [directory, &next].into_iter().find(|it| it.exists() && !it.join(MARKER).exists()) {
        return Err(CliError::Usage(format!("{} is no copy that this command has made", other.display())));
    }

    // The old copy stays until the new one is whole.
    let remove = |path: &Path| if path.exists() { fs::remove_dir_all(path) } else { Ok(()) };
    let replaced = || {
        remove(&next)?;
        copy(checkout, &next)?;
        touch_tree(&next, fs::metadata(next.join("Cargo.toml"))?.modified()?)?;
        remove(directory)?;
        fs::rename(&next, directory)
    };
    replaced().map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_copy_can_be_copied_again_and_replaces_only_a_copy() {
        let root = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| root.path().join(name));
        replace(Path::new(env!("CARGO_MANIFEST_DIR")), &first).unwrap();
        replace(&first, &second).unwrap();

        fs::write(second.join("src/removed.rs"), "").unwrap();
        replace(&first, &second).unwrap();
        assert!(second.join("actors/entity/src/lib.rs").exists() && !second.join("src/removed.rs").exists());
        assert!(replace(&first, root.path()).unwrap_err().to_string().contains("is no copy"));
    }

    #[test]
    fn a_linked_checkout_has_a_relative_path() {
        assert_eq!(
            relative(Path::new("/home/ann/shop"), Path::new("/home/ringwork")),
            Path::new("../../ringwork")
        );
    }
}
