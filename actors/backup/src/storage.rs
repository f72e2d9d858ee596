//! Where backups are kept: a directory (`disk`), or a prefix in a bucket (`s3`). Both have files that appear whole or
//! not at all, and that are durable once they are written.

mod disk;
#[cfg(feature = "s3")]
mod s3;

use bytes::Bytes;
use ringwork_core::limits::MESSAGE_BYTES_MAX;
use ringwork_server::command::client::CliError;
use std::fmt::{self, Display};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The limit for a file that is read in one piece, and for a block with the largest item.
pub(super) const READ_BYTES_MAX: usize = MESSAGE_BYTES_MAX + 512 * 1024;

/// A storage reports with this kind that it cannot tell what it has.
const UNAVAILABLE: ErrorKind = ErrorKind::HostUnreachable;
const UNAVAILABLE_CODE: &str = "storage-unavailable";
/// The same if it has answered, but refuses that request, as for an object in cold storage.
const DENIED: ErrorKind = ErrorKind::ConnectionRefused;
/// It tells such an error from an outage.
const DENIED_STATUS: u16 = 502;

/// An argument that is a path or `s3://BUCKET/PREFIX`. In arguments of the type `PathBuf`, the program refuses URLs.
pub type PathOrUrl = Box<Path>;

/// The options of every command that takes the place of backups.
#[derive(Clone, Copy, Default, clap::Args)]
#[group(skip)]
pub struct StorageArguments {
    /// For s3:// without AWS_ACCESS_KEY_ID: ask the metadata service of this machine or container for credentials.
    #[arg(long)]
    instance_credentials: bool,
}

/// A file or a folder in a listing.
pub(super) struct Listed {
    pub(super) name: String,
    pub(super) bytes: u64,
}

/// How a write has succeeded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    Once,
    /// An earlier attempt has failed, and may still arrive. It would undo any later write of that name.
    #[cfg_attr(not(feature = "s3"), allow(dead_code))]
    MayArriveAgain,
}

/// A large file that is being written. Nothing may refer to it until it is finished.
pub(super) trait Upload: Write {
    fn finish(self: Box<Self>) -> io::Result<()>;
}

trait Storage: Send + Sync {
    /// Reads files side by side.
    fn read(&self, paths: &[&Path]) -> Vec<io::Result<Bytes>>;
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read>>;
    fn write(&self, path: &Path, bytes: Bytes) -> io::Result<Written>;
    fn upload(&self, path: &Path) -> io::Result<Box<dyn Upload>>;
    fn list(&self, folder: &Path) -> io::Result<Vec<Listed>>;
    fn remove_files(&self, paths: &[PathBuf]) -> io::Result<()>;
    fn remove_folder(&self, folder: &Path) -> io::Result<()>;
}

/// A file or a folder in a storage.
#[derive(Clone)]
pub struct Place {
    storage: Arc<dyn Storage>,
    path: PathBuf,
    /// Such as `s3://bucket/`; empty for a disk.
    bucket_url: Arc<str>,
}

impl Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.bucket_url, self.path.display())
    }
}

/// Whether the storage has not answered, or has denied access. That says nothing about the files.
pub(super) fn is_unavailable(error: &CliError) -> bool {
    matches!(error, CliError::Refused { code: Some(code), .. } if code == UNAVAILABLE_CODE)
}

/// Whether the storage has not answered, so that it is of no use to ask for other files.
pub(super) fn is_outage(error: &CliError) -> bool {
    is_unavailable(error) && !matches!(error, CliError::Refused { status: DENIED_STATUS, .. })
}

/// Whether this program can use a bucket.
pub const HAS_S3: bool = cfg!(feature = "s3");

impl StorageArguments {
    /// Opens a path, or `s3://BUCKET/PREFIX`.
    pub fn place(self, address: &Path) -> Result<Place, CliError> {
        let text = address.to_string_lossy();
        let in_s3 = text.trim().split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3"));

        match in_s3.and_then(|(_, rest)| rest.strip_prefix("//")) {
            Some(bucket_and_prefix) => self.bucket(bucket_and_prefix),
            None if in_s3.is_some() || ringwork_platform::files::is_url(address) => Err(CliError::Usage(
                format!("{text}: this kind of URL is not supported; name a directory, or s3://BUCKET/PREFIX"),
            )),
            None => self.refuse_options().map(|()| Place::on_disk(address)),
        }
    }

    /// The same for a command that reads the cluster unless it has an address.
    pub fn place_if_given(self, address: Option<&Path>) -> Result<Option<Place>, CliError> {
        match address {
            Some(address) => self.place(address).map(Some),
            None => self.refuse_options().map(|()| None),
        }
    }

    fn refuse_options(self) -> Result<(), CliError> {
        if self.instance_credentials {
            return Err(CliError::Usage("--instance-credentials is only for s3://BUCKET/PREFIX".to_owned()));
        }
        Ok(())
    }

    #[cfg(feature = "s3")]
    fn bucket(self, address: &str) -> Result<Place, CliError> {
        let (name, prefix) = address.split_once('/').unwrap_or((address, ""));
        let bucket = s3::Bucket::connect(name, prefix, self.instance_credentials)
            .map_err(|why| CliError::Usage(format!("s3://{address}: {why}")))?;

        Ok(Place {
            storage: Arc::new(bucket),
            path: prefix.trim_matches('/').into(),
            bucket_url: format!("s3://{name}/").into(),
        })
    }

    #[cfg(not(feature = "s3"))]
    fn bucket(self, address: &str) -> Result<Place, CliError> {
        Err(CliError::Usage(format!(
            "s3://{address}: this program is built without S3. Add features = [\"s3\"] to ringwork in its \
             Cargo.toml, or build ringwork itself with --features s3"
        )))
    }
}

impl Place {
    pub(super) fn on_disk(path: &Path) -> Self {
        Self { storage: Arc::new(disk::Disk), path: path.to_owned(), bucket_url: "".into() }
    }

    /// A bucket has no locks, and each request takes time and costs money.
    pub(super) fn is_in_bucket(&self) -> bool {
        !self.bucket_url.is_empty()
    }

    pub(super) fn join(&self, name: impl AsRef<Path>) -> Self {
        Self { path: self.path.join(name), ..self.clone() }
    }

    pub(super) fn unusable(&self, why: impl Display) -> CliError {
        CliError::Failed(format!("{self}: {why}"))
    }

    pub(super) fn failed(&self, error: io::Error) -> CliError {
        let status = match error.kind() {
            UNAVAILABLE => 503,
            DENIED => DENIED_STATUS,
            _ => return self.unusable(error),
        };
        CliError::Refused {
            status,
            code: Some(UNAVAILABLE_CODE.to_owned()),
            message: format!("{self}: {error}"),
        }
    }

    pub(super) fn read(&self) -> Result<Bytes, CliError> {
        self.storage.read(&[&self.path]).remove(0).map_err(|error| self.failed(error))
    }

    /// Reads files of this storage side by side.
    pub(super) fn read_each(&self, files: &[Self]) -> Vec<Result<Bytes, CliError>> {
        let results = self.storage.read(&Vec::from_iter(files.iter().map(|file| file.path.as_path())));
        results
            .into_iter()
            .zip(files)
            .map(|(result, file)| result.map_err(|error| file.failed(error)))
            .collect()
    }

    pub(super) fn open(&self) -> Result<Box<dyn Read>, CliError> {
        self.storage.open(&self.path).map_err(|error| self.failed(error))
    }

    /// Writes the file at once. In a bucket, its name must never get another content.
    pub(super) fn write(&self, bytes: impl Into<Bytes>) -> Result<(), CliError> {
        self.replace(bytes).map(drop)
    }

    /// The same for a file that changes. The caller has to give up its name after [`Written::MayArriveAgain`].
    pub(super) fn replace(&self, bytes: impl Into<Bytes>) -> Result<Written, CliError> {
        self.storage.write(&self.path, bytes.into()).map_err(|error| self.failed(error))
    }

    pub(super) fn upload(&self) -> Result<Box<dyn Upload>, CliError> {
        self.storage.upload(&self.path).map_err(|error| self.failed(error))
    }

    /// Fails for a directory or a bucket that does not exist.
    pub(super) fn require_folder(&self) -> Result<(), CliError> {
        self.storage.list(&self.path).map(drop).map_err(|error| self.failed(error))
    }

    /// A folder that does not exist is empty, as it is in a bucket.
    pub(super) fn list(&self) -> Result<Vec<Listed>, CliError> {
        match self.storage.list(&self.path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(Vec::new())
            }
            listed => listed.map_err(|error| self.failed(error)),
        }
    }

    pub(super) fn names(&self) -> Result<Vec<String>, CliError> {
        Ok(self.list()?.into_iter().map(|entry| entry.name).collect())
    }

    /// Some tools leave a marker for each folder in a bucket, so a folder can be listed although it is empty.
    pub(super) fn has_files(&self) -> Result<bool, CliError> {
        Ok(!self.list()?.is_empty())
    }

    /// Removes files of this folder.
    pub(super) fn remove_files(&self, names: impl IntoIterator<Item: AsRef<Path>>) -> Result<(), CliError> {
        let paths = Vec::from_iter(names.into_iter().map(|name| self.path.join(name)));
        self.storage.remove_files(&paths).map_err(|error| self.failed(error))
    }

    pub(super) fn remove_folder(&self) -> Result<(), CliError> {
        self.storage.remove_folder(&self.path).map_err(|error| self.failed(error))
    }

    /// Creates the folder, and keeps other commands out of it while the result lives. A bucket has no locks, so its
    /// writers must never use the same names.
    pub(super) fn lock(&self) -> Result<Option<File>, CliError> {
        (!self.is_in_bucket()).then(|| disk::lock(&self.path)).transpose().map_err(|error| self.failed(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_never_taken_for_a_directory() {
        let place = |address: &str| StorageArguments::default().place(Path::new(address));

        for address in
            ["s3:bucket", "s3:/bucket", "s3://", "S3:///prefix", "gs://bucket/prefix", " https://host/bucket"]
        {
            assert!(matches!(place(address), Err(CliError::Usage(_))), "{address}");
        }
        assert_eq!(place("./s3:/bucket").unwrap().to_string(), "./s3:/bucket");
    }
}
