//! The bucket of `deploy --backup`, and the file that gives the backup service its credentials.

use super::File;
use ringwork_server::command::client::CliError;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Beside the directory `secret`, because the nodes get all files of that, and must not be able to delete backups.
pub(super) const CREDENTIALS_FILE: &str = "secret-s3.env";

pub(super) const AWAIT_RESTORE: &str = "RINGWORK__CLUSTER__AWAIT_RESTORE";

const KEYS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const OTHER_VARIABLES: [&str; 3] = ["AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL"];

pub(super) fn checked_address(text: &str) -> Result<String, String> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
    let is_valid =
        scheme.eq_ignore_ascii_case("s3") && !rest.starts_with('/') && super::is_plain(rest, "./_-");
    let wrong = || "write s3://BUCKET/PREFIX, of ASCII letters, digits, '.', '_', '-' and '/'".to_owned();
    is_valid.then(|| format!("s3://{rest}")).ok_or_else(wrong)
}

/// Refuses to keep a file that would send the archive elsewhere, because that may be another cluster's.
pub(super) fn refuse_kept_target(directory: &Path, files: &[File], address: &str) -> Result<(), CliError> {
    let names_it =
        |text: &str| text.split([' ', '"', '\'', ',', ']', '\r', '\n']).any(|word| word == address);
    match kept_without(directory, files, names_it) {
        Some(path) => Err(CliError::Usage(format!(
            "{} keeps the archive elsewhere than in {address}; replace it with --force, or write the files of a \
             second cluster with --out",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// Refuses to keep a file that would ignore [`AWAIT_RESTORE`], so that an empty cluster would serve.
pub(super) fn refuse_kept_without_await(directory: &Path, files: &[File]) -> Result<(), CliError> {
    match kept_without(directory, files, |text| text.contains(AWAIT_RESTORE)) {
        Some(path) => Err(CliError::Usage(format!(
            "{} does not pass {AWAIT_RESTORE} on to the nodes; replace it with --force",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// An existing file that lacks something which the new one has.
fn kept_without(directory: &Path, files: &[File], has_it: impl Fn(&str) -> bool) -> Option<PathBuf> {
    let mut paths = files.iter().filter(|file| has_it(&file.text)).map(|file| directory.join(&file.path));
    paths.find(|path| std::fs::read_to_string(path).is_ok_and(|kept| !has_it(&kept)))
}

/// The content of the file, from the variables that `variable` finds.
fn credentials(variable: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    let variable =
        |name| variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
    if variable("AWS_SESSION_TOKEN").is_some() {
        return Err("the keys in AWS_SESSION_TOKEN expire; give the backup service lasting ones".to_owned());
    }
    if KEYS.into_iter().any(|name| variable(name).is_none()) {
        return Err(format!("set {} for the backup service", KEYS.join(" and ")));
    }

    let mut text = String::new();
    for (name, value) in
        KEYS.into_iter().chain(OTHER_VARIABLES).filter_map(|name| Some((name, variable(name)?)))
    {
        // Compose, kubectl, systemd and shells each have their own rules for quoting.
        if !value
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "+/=:._-@,".contains(character))
        {
            return Err(format!("{name} has characters that would need quoting"));
        }
        text += &format!("{name}={value}\n");
    }
    Ok(text)
}

/// Copies the credentials from the environment into a file, unless that exists. Returns whether it has.
pub(super) fn store_credentials(file: &Path) -> Result<bool, CliError> {
    let of_shell = credentials(|name| std::env::var(name).ok());
    if file.exists() {
        // They may be the operator's own, so they never replace those of the service.
        if of_shell.is_ok_and(|text| std::fs::read_to_string(file).is_ok_and(|kept| kept != text)) {
            ringwork_backup::warn(&format!(
                "{} differs from the AWS_* variables of this shell. To take those, remove it and run this again",
                file.display()
            ));
        }
        return Ok(false);
    }

    let text = of_shell.map_err(|why| {
        CliError::Usage(format!("--backup: {why}. You can also write {} yourself", file.display()))
    })?;
    if std::env::var_os("AWS_CA_BUNDLE").is_some() {
        ringwork_backup::warn(&format!(
            "the backup service does not get AWS_CA_BUNDLE. If the bucket needs it, give the service that file, and \
             name it in {}",
            file.display()
        ));
    }

    let write = || {
        file.parent().map(std::fs::create_dir_all).transpose()?;
        std::fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(file)?
            .write_all(text.as_bytes())
    };
    match write() {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(CliError::Failed(format!("{} cannot be written: {error}", file.display()))),
        Ok(()) => Ok(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_keys_without_quoting_are_copied() {
        let of = |further: (&str, &str)| {
            let all = [further, (KEYS[0], "id"), (KEYS[1], "a+b/c\r\n")];
            credentials(|name| all.iter().find(|(its, _)| *its == name).map(|(_, value)| (*value).to_owned()))
        };
        let expected = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a+b/c\nAWS_REGION=eu\n";
        assert_eq!(of(("AWS_REGION", "eu")).as_deref(), Ok(expected));
        for wrong in [("AWS_SESSION_TOKEN", "t"), (KEYS[0], ""), ("AWS_REGION", "a $b")] {
            assert!(of(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_file_with_another_target_is_not_kept() {
        let directory = tempfile::tempdir().unwrap();
        let file =
            |address| File { path: "service".to_owned(), text: format!("backup \"{address}\" --follow\n") };
        let is_kept = |address| refuse_kept_target(directory.path(), &[file(address)], address).is_ok();
        assert!(is_kept("s3://b/shop"));

        std::fs::write(directory.path().join("service"), "backup s3://b/shop --follow --keep 30d").unwrap();
        assert!(is_kept("s3://b/shop") && !is_kept("s3://b/sho") && !is_kept("s3://b/shop-test"));
    }

    #[test]
    fn a_file_that_cannot_await_a_restore_is_not_kept() {
        let directory = tempfile::tempdir().unwrap();
        let files = [File { path: "nodes".to_owned(), text: format!("{AWAIT_RESTORE}:\n") }];
        for (kept, is_kept) in [(format!("own: 1\n{AWAIT_RESTORE}:"), true), ("own: 1".to_owned(), false)] {
            std::fs::write(directory.path().join("nodes"), kept).unwrap();
            assert_eq!(refuse_kept_without_await(directory.path(), &files).is_ok(), is_kept);
        }
    }

    #[test]
    fn an_address_needs_no_quoting() {
        assert_eq!(checked_address(" S3://backups/shop").as_deref(), Ok("s3://backups/shop"));
        assert!(
            ["/srv/backups", "s3://", "s3:///a", "s3://a b"].iter().all(|it| checked_address(it).is_err())
        );
    }
}
