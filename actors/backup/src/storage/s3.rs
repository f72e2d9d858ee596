//! Backups in a bucket. It uses only plain requests, which all S3 servers have: no conditional writes, and no multipart
//! uploads, whose pieces would stay after a crash.
//!
//! The commands read and write files without `await`, so the requests run on a thread of their own.

mod settings;
mod transport;

use super::super::warn;
use super::{DENIED, Listed, READ_BYTES_MAX, Storage, UNAVAILABLE, Upload, Written};
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path as Key;
use object_store::{
    BackoffConfig, GetOptions, ObjectStore, ObjectStoreExt, PutPayload, PutPayloadMut, RetryConfig,
};
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::start_thread;
use ringwork_platform::time::Clock;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use transport::{ATTEMPTS, Attempts, innermost_cause};

const RETRIED_FOR: Duration = Duration::from_secs(120);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The library does not retry all answers that are cut off.
const ATTEMPTS_MAX: usize = 3;
const WARN_EVERY: Duration = Duration::from_secs(10);
/// A reader has one such piece in memory, and a restore has a reader for each incremental backup.
const RANGE_BYTES: u64 = 4 * 1024 * 1024;
const UPLOAD_BLOCK_BYTES: usize = 256 * 1024;
/// So many deletions share one deadline.
const DELETED_AT_A_TIME: usize = 200;

#[derive(Clone)]
pub(super) struct Bucket {
    store: AmazonS3,
    /// A bucket with Object Lock takes only uploads with a checksum, and some other servers take none with it.
    store_with_checksums: AmazonS3,
    needs_checksums: Arc<AtomicBool>,
    runtime: Handle,
    /// For messages.
    endpoint: String,
}

/// A request that is under way.
struct Started<T> {
    result: Receiver<io::Result<T>>,
    attempts: Arc<Mutex<Attempts>>,
}

fn io_error(error: object_store::Error) -> io::Error {
    let mut text = error.to_string();
    let cause = innermost_cause(&error);
    if !text.contains(&cause) {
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
        if !settings::is_plain_name(name) || Key::parse(prefix).is_err() {
            return Err("write s3://BUCKET/PREFIX, without empty parts, '.' or '..'".to_owned());
        }

        // A provider that the program has installed stays.
        let _ = Arc::unwrap_or_clone(ringwork_net::certificates::provider()).install_default();
        let (builder, endpoint) = settings::read(asks_metadata_service)?;

        let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: 1000, retry_timeout: RETRIED_FOR };
        let builder =
            builder.with_bucket_name(name).with_retry(retry).with_http_connector(transport::Connector);
        let build = |builder: AmazonS3Builder| builder.build().map_err(|error| io_error(error).to_string());

        let store = build(builder.clone())?;
        let credentials = store.credentials().clone();
        let store_with_checksums =
            build(builder.with_credentials(credentials).with_checksum_algorithm(Checksum::SHA256))?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        let handle = runtime.handle().clone();
        start_thread("s3", move || runtime.block_on(std::future::pending()))
            .map_err(|error| error.to_string())?;
        Ok(Self { store, store_with_checksums, needs_checksums: Arc::default(), runtime: handle, endpoint })
    }

    /// Sends a request that is safe to repeat.
    fn start<T: Send + 'static, F>(
        &self,
        path: &Path,
        request: impl Fn(AmazonS3, Key) -> F + Send + 'static,
    ) -> io::Result<Started<T>>
    where
        F: Future<Output = object_store::Result<T>> + Send,
    {
        let store = if self.needs_checksums.load(Relaxed) { &self.store_with_checksums } else { &self.store };
        let store = store.clone();
        let key = key_of(path)?;
        let (sender, result) = mpsc::sync_channel(1);
        let attempts = Arc::<Mutex<Attempts>>::default();

        self.runtime.spawn(ATTEMPTS.scope(attempts.clone(), async move {
            let clock = Clock::system();
            let deadline = clock.moment() + RETRIED_FOR;
            for attempt in 1..=ATTEMPTS_MAX {
                match request(store.clone(), key.clone()).await {
                    Err(object_store::Error::Generic { .. })
                        if attempt < ATTEMPTS_MAX && clock.moment() < deadline => {}
                    result => return drop(sender.send(result.map_err(io_error))),
                }
            }
        }));
        Ok(Started { result, attempts })
    }

    /// The request has the deadline.
    fn wait<T>(&self, started: &Started<T>) -> io::Result<T> {
        loop {
            match started.result.recv_timeout(WARN_EVERY) {
                Ok(Err(error)) if error.kind() == UNAVAILABLE && locked(&started.attempts).is_denied => {
                    return Err(io::Error::new(DENIED, error));
                }
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) => {
                    let failure = locked(&started.attempts).failure.clone();
                    let cause = failure.unwrap_or_else(|| "it has not answered yet".to_owned());
                    warn(&format!("{} is slow or unavailable: {cause}; still trying", self.endpoint))
                }
                Err(error) => return Err(io::Error::new(UNAVAILABLE, error)),
            }
        }
    }

    fn ask<T: Send + 'static, F>(
        &self,
        path: &Path,
        request: impl Fn(AmazonS3, Key) -> F + Send + 'static,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send,
    {
        self.wait(&self.start(path, request)?)
    }

    fn put(&self, path: &Path, payload: PutPayload) -> io::Result<Written> {
        let has_checksum = self.needs_checksums.load(Relaxed);
        let content = payload.clone();
        let started = self.start(path, move |store, key| {
            let content = content.clone();
            async move { store.put(&key, content).await.map(drop) }
        })?;

        let result = self.wait(&started);
        let attempts = std::mem::take(&mut *locked(&started.attempts));
        if result.is_err() && attempts.may_lack_checksum && !has_checksum {
            self.needs_checksums.store(true, Relaxed);
            return self.put(path, payload).map(|_| Written::MayArriveAgain);
        }
        result.map(|()| if attempts.failure.is_some() { Written::MayArriveAgain } else { Written::Once })
    }

    fn remove(&self, keys: &[Key]) -> io::Result<()> {
        keys.chunks(DELETED_AT_A_TIME).try_for_each(|some| {
            let some = some.to_vec();
            self.ask(Path::new(""), move |store, _| delete(store, some.clone()))
        })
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
            .map(|one| self.wait(&one?)?.ok_or_else(|| io::Error::other("it is too large")))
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

    fn write(&self, path: &Path, bytes: Bytes) -> io::Result<Written> {
        self.put(path, bytes.into())
    }

    fn upload(&self, path: &Path) -> io::Result<Box<dyn Upload>> {
        let content = PutPayloadMut::new().with_block_size(UPLOAD_BLOCK_BYTES);
        Ok(Box::new(BufferedUpload { bucket: self.clone(), path: path.to_owned(), content }))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<Listed>> {
        let found = self
            .ask(folder, |store, key| async move { store.list_with_delimiter(Some(&key)).await })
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
        self.remove(&paths.iter().map(|path| key_of(path)).collect::<io::Result<Vec<_>>>()?)
    }

    fn remove_folder(&self, folder: &Path) -> io::Result<()> {
        let keys: Vec<Key> = self.ask(folder, |store, key| async move {
            store.list(Some(&key)).map_ok(|object| object.location).try_collect().await
        })?;
        self.remove(&keys)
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

        let (size_bytes, piece) = self.bucket.ask(&self.path, move |store, key| async move {
            let found = store.get_opts(&key, GetOptions::new().with_range(Some(start..end))).await?;
            Ok((found.meta.size, found.bytes().await?))
        })?;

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
        self.bucket.put(&self.path, self.content.freeze()).map(drop)
    }
}
