//! Creates the secret of a cluster: its certificate authority, and the tokens for metrics and backups.

use ringwork_http::security::password;
use ringwork_net::authority::{Authority, Issued};
use ringwork_net::certificates::AUTHORITY_FILE;
use ringwork_net::secret::{AUTHORITY_KEY_FILE, BACKUP_TOKEN_FILE, MONITOR_TOKEN_FILE};
use ringwork_platform::randomness::Randomness;
use ringwork_platform::time::Clock;
use ringwork_server::command::client::CliError;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

const FILES: [&str; 4] = [AUTHORITY_FILE, AUTHORITY_KEY_FILE, MONITOR_TOKEN_FILE, BACKUP_TOKEN_FILE];

/// Returns false if the directory has a secret already.
pub(super) fn create(directory: &Path, name: &str) -> Result<bool, CliError> {
    let missing = Vec::from_iter(FILES.into_iter().filter(|file| !directory.join(file).exists()));
    if missing.is_empty() {
        // A copy from a password manager usually has mode 600. One that is mounted cannot be changed, and need not be.
        let _ = set_modes(directory);
        return Ok(false);
    }
    if missing.len() < FILES.len() {
        return Err(CliError::Failed(format!(
            "{} lacks {}: put the whole secret of your cluster there, or remove the directory to get a new one",
            directory.display(),
            missing.join(", ")
        )));
    }

    let written = write(directory, name);
    written.map(|()| true).map_err(|error| CliError::Failed(format!("{}: {error}", directory.display())))
}

fn write(directory: &Path, name: &str) -> io::Result<()> {
    let randomness = Randomness::system();
    let cluster = format!("{name}-{:016x}", u64::from_be_bytes(randomness.bytes()?));
    let now = Duration::from_millis(Clock::system().wall_ms());
    let Issued { certificate, key } = Authority::create(&cluster, now).map_err(io::Error::other)?;
    let token = || randomness.bytes().map(|bytes| password::token(&bytes));

    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;

    for (file, text) in FILES.into_iter().zip([certificate, key, token()?, token()?]) {
        let mut file = fs::File::create_new(directory.join(file))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
    }
    set_modes(directory)
}

/// The directory keeps other users out. Its files are readable, because containers mount them as another user.
fn set_modes(directory: &Path) -> io::Result<()> {
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;

    // The target of a link is in another directory, which may be open.
    let mut files = FILES.into_iter().map(|file| directory.join(file)).filter(|file| !file.is_symlink());
    files.try_for_each(|file| fs::set_permissions(file, Permissions::from_mode(0o644)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_private_and_is_never_replaced() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("secret");
        let texts = || FILES.map(|file| fs::read_to_string(directory.join(file)).unwrap());

        assert!(create(&directory, "shop").unwrap());
        let first = texts();
        assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o077, 0);
        assert!(Authority::open(&first[0], &first[1]).is_ok() && first[2] != first[3]);

        let key = directory.join(AUTHORITY_KEY_FILE);
        fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        assert!(!create(&directory, "shop").unwrap() && texts() == first);
        assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o644);

        fs::remove_file(directory.join(AUTHORITY_KEY_FILE)).unwrap();
        assert!(create(&directory, "shop").unwrap_err().to_string().contains("lacks authority-key.pem"));
    }
}
