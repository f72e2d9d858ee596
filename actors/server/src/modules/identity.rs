//! The name and version of a user's program. They are only shown: no node is refused or waited for because of them.

use super::Modules;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The limit for a name and for a version. It holds a git hash of either kind.
const CHARACTERS_MAX: usize = 64;

/// The name and version of a program that is built with ringwork.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ProgramIdentity {
    /// The name of the program.
    pub name: String,
    /// Null if the program does not state its version.
    pub version: Option<String>,
}

impl ProgramIdentity {
    /// What follows the name in `--version`, given the version of ringwork.
    pub fn versions(&self, ringwork: &str) -> String {
        match &self.version {
            Some(version) => format!("{version} (ringwork {ringwork})"),
            None => format!("(version not stated; ringwork {ringwork})"),
        }
    }

    /// The identity of a program that has not called [`Modules::program`].
    fn inferred(executable: &str, crates: &[&DeclaringCrate]) -> Self {
        // The version of a library says nothing about the program, unless both are of one package.
        let of_binary = crates.iter().find(|declaring| declaring.binary.is_some());
        let own = of_binary.or_else(|| crates.iter().find(|declaring| declaring.package == Some(executable)));
        let version = own.and_then(|own| own.version).filter(|version| is_version(version));

        let name = own.and_then(|own| own.binary).unwrap_or(executable);
        let name: String = name
            .trim_start_matches('-')
            .chars()
            .map(|character| if is_of_name(character) { character } else { '_' })
            .take(CHARACTERS_MAX)
            .collect();

        Self {
            name: if name.is_empty() { "program".to_owned() } else { name },
            version: version.map(str::to_owned),
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let name = &self.name;
        let has_valid_length = (1..=CHARACTERS_MAX).contains(&name.len());
        if !has_valid_length || name.starts_with('-') || !name.chars().all(is_of_name) {
            return Err(format!(
                "Modules::program: {name:?} is not a valid name: use 1 to {CHARACTERS_MAX} ASCII letters, digits, \
                 '.', '_' and '-', and do not begin with '-'"
            ));
        }

        match &self.version {
            Some(version) if !is_version(version) => Err(format!(
                "Modules::program: {version:?} is not a valid version: use 1 to {CHARACTERS_MAX} printable ASCII \
                 characters"
            )),
            _ => Ok(()),
        }
    }
}

/// A name is put into commands for a shell and into the dashboard's HTML, so it must need no escaping.
fn is_of_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || "._-".contains(character)
}

fn is_version(text: &str) -> bool {
    (1..=CHARACTERS_MAX).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// What cargo says about a crate that defines an entity, for [`declare!`](crate::declare).
pub struct DeclaringCrate {
    binary: Option<&'static str>,
    package: Option<&'static str>,
    version: Option<&'static str>,
}

inventory::collect!(DeclaringCrate);

impl DeclaringCrate {
    /// Takes the values of `CARGO_BIN_NAME`, `CARGO_PKG_NAME` and `CARGO_PKG_VERSION`.
    pub const fn new(
        binary: Option<&'static str>,
        package: Option<&'static str>,
        version: Option<&'static str>,
    ) -> Self {
        Self { binary, package, version }
    }
}

impl Modules {
    /// States the name and version of this program, usually as
    /// `.program(env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"))`. They show in `--version`, `status`, the
    /// dashboard and the metrics, and `doctor` warns while members differ in them.
    ///
    /// The name is what operators type to run the program: up to 64 ASCII letters, digits, `.`, `_` and `-`. The
    /// version is any text of up to 64 printable ASCII characters, such as a git hash. With other values the program
    /// does not start.
    pub fn program(mut self, name: &str, version: &str) -> Self {
        // The output of a command such as `git describe` ends with a line break.
        let version = Some(version.trim().to_owned());
        self.identity = Some(ProgramIdentity { name: name.to_owned(), version });
        self
    }

    /// Returns the identity of a user's program, and infers it first if it was not stated.
    #[doc(hidden)]
    pub fn identify(&mut self) -> Result<ProgramIdentity, String> {
        let identity = self.identity.get_or_insert_with(|| {
            let path = std::path::PathBuf::from(std::env::args_os().next().unwrap_or_default());
            let executable = path.file_name().unwrap_or_default().to_string_lossy();
            ProgramIdentity::inferred(&executable, &Vec::from_iter(inventory::iter::<DeclaringCrate>))
        });

        identity.check()?;
        Ok(identity.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_versions_are_checked() {
        let is_valid =
            |name: &str, version: &str| Modules::default().program(name, version).identify().is_ok();
        let too_long = "a".repeat(CHARACTERS_MAX + 1);

        for version in ["1.4.0-rc.1+7", "3f2a9c1\n", "build 17", &too_long[1..]] {
            assert!(is_valid("my-bank_2", version), "{version}");
        }
        for version in ["", " ", "1\n2", "\x1b[0m", too_long.as_str()] {
            assert!(!is_valid("bank", version), "{version}");
        }
        for name in ["", "my bank", "-bank", "<b>", too_long.as_str()] {
            assert!(!is_valid(name, "1"), "{name}");
        }
    }

    #[test]
    fn a_version_is_inferred_only_from_the_package_of_the_program() {
        fn shown(executable: &str, crates: &[&DeclaringCrate]) -> String {
            let identity = ProgramIdentity::inferred(executable, crates);
            identity.check().unwrap();
            format!("{} {}", identity.name, identity.versions("0.3.0"))
        }

        let library = DeclaringCrate::new(None, Some("accounts"), Some("7.0.0"));
        let binary = DeclaringCrate::new(Some("bank"), Some("banking"), Some("1.4.0"));

        assert_eq!(shown("copy", &[&library, &binary]), "bank 1.4.0 (ringwork 0.3.0)");
        assert_eq!(shown("accounts", &[&library]), "accounts 7.0.0 (ringwork 0.3.0)");
        assert_eq!(shown("my bank", &[&library]), "my_bank (version not stated; ringwork 0.3.0)");
        assert_eq!(shown("", &[]), "program (version not stated; ringwork 0.3.0)");
    }

    #[test]
    fn added_modules_do_not_rename_a_program() {
        let named = |name: &str| Modules::default().program(name, "1");

        assert_eq!(named("bank").extend(named("other")).identify().unwrap().name, "bank");
        assert_eq!(Modules::default().extend(named("bank")).identify().unwrap().name, "bank");
    }
}
