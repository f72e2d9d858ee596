//! Backups in a bucket. It uses only plain requests, which all S3 servers have: no conditional writes, and no multipart
//! uploads, whose pieces would stay after a crash.
//!
//! The commands read and write files without `await`, so the requests run on a thread of their own.

use super::super::warn;
use super::{Listed, READ_BYTES_MAX, Storage, UNAVAILABLE, Upload};
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::path::Path as Key;
use object_store::{
    BackoffConfig, Certificate, ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, PutPayloadMut,
    RetryConfig,
};
use ringwork_platform::spawner::start_thread;
use ringwork_platform::time::Clock;
use std::error::Error;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use tokio::runtime::Handle;

const RETRIED_FOR: Duration = Duration::from_secs(120);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The library does not retry all answers that are cut off.
const ATTEMPTS_MAX: usize = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const WARN_EVERY: Duration = Duration::from_secs(10);
/// A reader has one such piece in memory, and a restore has a reader for each incremental backup.
const RANGE_BYTES: u64 = 4 * 1024 * 1024;
const UPLOAD_BLOCK_BYTES: usize = 256 * 1024;

#[derive(Clone)]
pub(super) struct Bucket {
    store: AmazonS3,
    runtime: Handle,
    /// For messages.
    endpoint: String,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads the `AWS_*` variables. Empty ones count as unset, and a line end from a file of secrets is dropped.
fn configured(endpoint: Option<&str>) -> Result<AmazonS3Builder, String> {
    if variable("AWS_TIMEOUT").is_some_and(|text| humantime::parse_duration(&text).is_err()) {
        return Err("AWS_TIMEOUT must be a duration such as 60s".to_owned());
    }

    let is_plain = endpoint.is_some_and(|url| url.starts_with("http://"));
    let mut options = ClientOptions::new().with_timeout(ANSWER_TIMEOUT).with_allow_http(is_plain);
    if let Some(path) = variable("AWS_CA_BUNDLE") {
        let text = std::fs::read(&path).map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))?;
        let certificates = Certificate::from_pem_bundle(&text).ok().filter(|all| !all.is_empty());
        let certificates =
            certificates.ok_or_else(|| format!("AWS_CA_BUNDLE: {path} has no certificate in PEM"))?;
        options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
    }

    let mut builder = AmazonS3Builder::new().with_client_options(options);
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| name.starts_with("AWS_")) {
        let Some((setting, value)) = name.to_ascii_lowercase().parse().ok().zip(variable(&name)) else {
            continue;
        };
        if value.chars().any(char::is_control) {
            return Err(format!("{name} has a line break or another control character"));
        }
        builder = builder.with_config(setting, value);
    }
    Ok(builder)
}

fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_".contains(letter))
}

fn is_http_url(text: &str) -> bool {
    text.parse::<awc::http::Uri>().is_ok()
        && reqwest::Url::parse(text).is_ok_and(|url| ["http", "https"].contains(&url.scheme()))
}

/// Without keys or a token file, the library would ask the metadata service.
fn has_credentials(builder: &AmazonS3Builder) -> bool {
    let has = |setting| builder.get_config_value(&setting).is_some();
    has(Setting::AccessKeyId) && has(Setting::SecretAccessKey)
        || has(Setting::WebIdentityTokenFile) && has(Setting::RoleArn)
}

fn io_error(error: object_store::Error) -> io::Error {
    // The innermost cause says whether it was the name, the connection or the certificate.
    let mut text = error.to_string();
    let cause =
        std::iter::successors(error.source(), |cause| (*cause).source()).last().map(ToString::to_string);
    if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }

    match error {
        _ if text.contains("NoSuchBucket") => io::Error::new(UNAVAILABLE, "the bucket does not exist"),
        _ if text.contains("RequestTimeTooSkewed") => {
            io::Error::new(UNAVAILABLE, "this machine's clock differs too much from the server's")
        }
        object_store::Error::NotFound { .. } => {
            io::Error::new(ErrorKind::NotFound, "there is no such object")
        }
        _ if text.contains("416 Range Not Satisfiable") => io::Error::other("the object is empty or cut"),
        _ => io::Error::new(UNAVAILABLE, Vec::from_iter(text.split_whitespace()).join(" ")),
    }
}

fn key_of(path: &Path) -> io::Result<Key> {
    Key::parse(path.to_string_lossy()).map_err(io::Error::other)
}

impl Bucket {
    pub(super) fn connect(name: &str, prefix: &str, asks_metadata_service: bool) -> Result<Self, String> {
        if !is_plain_name(name) || Key::parse(prefix).is_err() {
            return Err("write s3://BUCKET/PREFIX, without empty parts, '.' or '..'".to_owned());
        }
        let endpoint =
            ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"].into_iter().find_map(variable);
        if endpoint.as_deref().is_some_and(|url| !is_http_url(url)) {
            return Err("AWS_ENDPOINT_URL must be a URL such as https://s3.example.com".to_owned());
        }

        // A provider that the program has installed stays.
        let _ = std::sync::Arc::unwrap_or_clone(ringwork_net::certificates::provider()).install_default();
        let builder = configured(endpoint.as_deref())?;
        if builder.get_config_value(&Setting::Region).is_some_and(|region| !is_plain_name(&region)) {
            return Err("AWS_REGION must be a name such as eu-central-1".to_owned());
        }
        match (has_credentials(&builder), asks_metadata_service) {
            (false, false) => {
                return Err(
                    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add --instance-credentials to use \
                            the role of this machine. Profiles in ~/.aws are not read"
                        .to_owned(),
                );
            }
            (true, true) => {
                return Err("give either credentials in AWS_* variables or --instance-credentials".to_owned());
            }
            _ => {}
        }

        let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: 1000, retry_timeout: RETRIED_FOR };
        let store = builder
            .with_bucket_name(name)
            .with_retry(retry)
            .build()
            .map_err(|error| io_error(error).to_string())?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        let handle = runtime.handle().clone();
        start_thread("s3", move || runtime.block_on(std::future::pending()))
            .map_err(|error| error.to_string())?;
        Ok(Self { store, runtime: handle, endpoint: endpoint.unwrap_or_else(|| "Amazon S3".to_owned()) })
    }

    /// Sends a request that is safe to repeat.
    fn start<T: Send + 'static, F>(
        &self,
        path: &Path,
        request: impl Fn(AmazonS3, Key) -> F + Send + 'static,
    ) -> io::Result<Receiver<io::Result<T>>>
    where
        F: Future<Output = object_store::Result<T>> + Send,
    {
        let store = self.store.clone();
        let key = key_of(path)?;
        let (sender, receiver) = mpsc::sync_channel(1);

        self.runtime.spawn(async move {
            let clock = Clock::system();
            let deadline = clock.moment() + RETRIED_FOR;
            for attempt in 1..=ATTEMPTS_MAX {
                match request(store.clone(), key.clone()).await {
                    Err(object_store::Error::Generic { .. })
                        if attempt < ATTEMPTS_MAX && clock.moment() < deadline => {}
                    result => return drop(sender.send(result.map_err(io_error))),
                }
            }
        });
        Ok(receiver)
    }

    /// The request has the deadline.
    fn wait<T>(&self, started: io::Result<Receiver<io::Result<T>>>) -> io::Result<T> {
        let receiver = started?;
        loop {
            match receiver.recv_timeout(WARN_EVERY) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) => {
                    warn(&format!("{} is slow or unavailable; still trying", self.endpoint))
                }
                Err(error) => return Err(io::Error::new(UNAVAILABLE, error)),
            }
        }
    }

    fn put(&self, path: &Path, payload: object_store::PutPayload) -> io::Result<()> {
        self.wait(self.start(path, move |store, key| {
            let payload = payload.clone();
            async move { store.put(&key, payload).await.map(drop) }
        }))
    }
}

impl Storage for Bucket {
    fn read(&self, paths: &[&Path]) -> Vec<io::Result<Bytes>> {
        let get = |store: AmazonS3, key: Key| async move {
            let found = store.get(&key).await?;
            if found.meta.size > READ_BYTES_MAX as u64 { Ok(None) } else { found.bytes().await.map(Some) }
        };

        let started = Vec::from_iter(paths.iter().map(|path| self.start(path, get)));
        started
            .into_iter()
            .map(|one| self.wait(one)?.ok_or_else(|| io::Error::other("it is too large")))
            .collect()
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read>> {
        let mut download = Download {
            bucket: self.clone(),
            path: path.to_owned(),
            unread: 0..u64::MAX,
            piece: Bytes::new(),
        };
        download.fetch()?;
        Ok(Box::new(download))
    }

    fn write(&self, path: &Path, bytes: Bytes) -> io::Result<()> {
        self.put(path, bytes.into())
    }

    fn upload(&self, path: &Path) -> io::Result<Box<dyn Upload>> {
        let content = PutPayloadMut::new().with_block_size(UPLOAD_BLOCK_BYTES);
        Ok(Box::new(BufferedUpload { bucket: self.clone(), path: path.to_owned(), content }))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<Listed>> {
        let found = self
            .wait(self.start(folder, |store, key| async move { store.list_with_delimiter(Some(&key)).await }))
            .map_err(|error| match error.kind() {
                // An empty prefix has an empty listing.
                ErrorKind::NotFound => {
                    io::Error::new(UNAVAILABLE, format!("{} has no such bucket", self.endpoint))
                }
                _ => error,
            })?;
        let folders = found.common_prefixes.iter().map(|key| (key, 0));
        let files = found.objects.iter().map(|object| (&object.location, object.size));

        Ok(folders
            .chain(files)
            .filter_map(|(key, bytes)| Some(Listed { name: key.filename()?.to_owned(), bytes }))
            .collect())
    }

    fn remove_files(&self, paths: &[PathBuf]) -> io::Result<()> {
        let Some(first) = paths.first() else { return Ok(()) };
        let keys: Vec<Key> = paths.iter().map(|path| key_of(path)).collect::<io::Result<_>>()?;

        self.wait(self.start(first, move |store, _| delete(store, keys.clone())))
    }

    fn remove_folder(&self, folder: &Path) -> io::Result<()> {
        self.wait(self.start(folder, |store, key| async move {
            let keys = store.list(Some(&key)).map_ok(|object| object.location).try_collect().await?;
            delete(store, keys).await
        }))
    }
}

async fn delete(store: AmazonS3, keys: Vec<Key>) -> object_store::Result<()> {
    let mut results = store.delete_stream(stream::iter(keys).map(Ok).boxed());
    while let Some(result) = results.next().await {
        match result {
            // Some servers report it if an earlier attempt has removed the object.
            Err(error) if !error.to_string().contains("NoSuchKey") => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Reads an object in ranges, so that no connection has to stay open while the reader is busy.
struct Download {
    bucket: Bucket,
    path: PathBuf,
    unread: std::ops::Range<u64>,
    piece: Bytes,
}

impl Download {
    fn fetch(&mut self) -> io::Result<()> {
        let start = self.unread.start;
        let end = self.unread.end.min(start + RANGE_BYTES);
        self.piece = Bytes::new();

        let (size_bytes, piece) =
            self.bucket.wait(self.bucket.start(&self.path, move |store, key| async move {
                let found = store.get_opts(&key, GetOptions::new().with_range(Some(start..end))).await?;
                Ok((found.meta.size, found.bytes().await?))
            }))?;

        self.unread = start + piece.len() as u64..size_bytes;
        self.piece = piece;
        Ok(())
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() && !self.unread.is_empty() {
            self.fetch()?;
        }
        (&mut self.piece).reader().read(buffer)
    }
}

/// Collects a part of a backup, which is small enough for one request.
struct BufferedUpload {
    bucket: Bucket,
    path: PathBuf,
    content: PutPayloadMut,
}

impl Write for BufferedUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.content.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for BufferedUpload {
    fn finish(self: Box<Self>) -> io::Result<()> {
        self.bucket.put(&self.path, self.content.freeze())
    }
}
