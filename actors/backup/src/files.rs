//! The files of backups. Each backup is a numbered directory with a manifest, the metadata, and the parts of each
//! module. A part has blocks of [`rows`], compressed with LZ4, in the order of their keys. A row with an empty value
//! says that the key of an earlier backup is gone. The manifest names only files that are synced. On a disk it is
//! replaced after each part. In a bucket it is written once, because an upload that has timed out can still arrive.

use super::storage::{Place, READ_BYTES_MAX, Upload, is_unavailable};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ring::digest::{Context, SHA256};
use ringwork_cluster::backup::rows;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::operate::backup::protocol::EntityVersions;

use ringwork_server::command::client::CliError;
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::origins::Origin;
use ringwork_server::operate::backup::routes::Entry;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::path::Path;

pub(super) const FORMAT: u32 = 1;
/// The format of a backup whose entities have items of this version, which release 0.1.1 cannot restore.
pub(super) const LATER_FORMAT: u32 = 2;
const MANIFEST: &str = "manifest.json";
const METADATA: &str = "metadata.json";
/// A block ends with the row that reaches this size.
const BLOCK_BYTES: usize = 256 * 1024;
/// In a bucket, a file whose name begins so reserves the number of a backup for one command. It has the manifest as
/// it was at the start.
const RESERVED: &str = "reserved-";

/// What one backup has.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(super) format: u32,
    pub(super) number: u32,
    /// The backup to which this one has the difference.
    pub(super) base: Option<u32>,
    /// The checksum of that backup's manifest, so that no other one is taken for it.
    pub(super) base_sha256: Option<String>,
    pub(super) cluster: String,
    pub(super) begun: String,
    pub(super) is_finished: bool,
    /// See `Contents::authority` in `ringwork_server::operate::backup::routes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) authority: Option<String>,
    /// What the cluster's program had. Earlier releases do not record it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) entities: EntityVersions,
    #[serde(flatten)]
    pub(super) missing: Missing,
    pub(super) metadata: Option<Stored>,
    pub(super) modules: BTreeMap<String, ModuleFiles>,
}

/// The replicas that were not read.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Missing {
    #[serde(rename = "missing")]
    pub(super) reasons: BTreeSet<String>,
    #[serde(rename = "missing_partitions", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) partitions: BTreeSet<usize>,
    /// Whether some keys were read from less than a majority of their copies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) lacks_majority: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ModuleFiles {
    pub(super) parts: Vec<Part>,
    pub(super) is_finished: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Part {
    file: Stored,
    items: u64,
    /// The last key that was compared for it, in base64.
    through: String,
}

/// A file of a backup.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Stored {
    name: String,
    bytes: u64,
    sha256: String,
}

// In a backup, the copies of a key are distinct and sorted.
pub(super) use ringwork_core::module::recovery::Copies;

fn hex(context: Context) -> String {
    context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    let mut context = Context::new(&SHA256);
    context.update(bytes);
    hex(context)
}

/// A number that no other command draws.
pub(super) fn random_number() -> u64 {
    RandomState::new().hash_one(())
}

/// The same in sixteen hexadecimal digits.
pub(super) fn random_name() -> String {
    format!("{:016x}", random_number())
}

fn damaged(file: &Place, how: impl Display) -> CliError {
    CliError::Failed(format!("{file} is damaged: {how}. Use another backup, or make a new one with --full"))
}

impl Manifest {
    pub(super) fn origin(&self) -> Origin {
        Origin { cluster: self.cluster.clone(), begun: self.begun.clone(), number: self.number }
    }

    fn file_content(&self) -> String {
        let whole = json!({ "sha256": sha256(json!(self).to_string().as_bytes()), "backup": self });
        format!("{whole:#}\n")
    }

    /// The number of items, and the size of the files.
    pub(super) fn totals(&self) -> (u64, u64) {
        let parts = self.modules.values().flat_map(|module| &module.parts);
        parts.fold((0, 0), |(items, bytes), part| (items + part.items, bytes + part.file.bytes))
    }

    /// The checksum by which the next backup names this one. It covers the fields that all releases know.
    pub(super) fn sha256(&self) -> String {
        let missing = Missing { reasons: self.missing.reasons.clone(), ..Missing::default() };
        sha256(
            json!(Self { authority: None, entities: EntityVersions::new(), missing, ..self.clone() })
                .to_string()
                .as_bytes(),
        )
    }
}

impl Part {
    pub(super) fn through(&self) -> Vec<u8> {
        STANDARD.decode(&self.through).unwrap_or_default()
    }
}

/// The directory with the numbered backups.
pub(crate) struct Directory {
    pub(super) place: Place,
    /// The files that have been compared with their checksums, so that one command reads each only once for that.
    verified: RefCell<BTreeSet<(u32, String)>>,
    _lock: Option<File>,
}

impl Directory {
    /// For reading.
    pub(super) fn open(place: &Place) -> Result<Self, CliError> {
        place.require_folder()?;
        Ok(Self::unchecked(place))
    }

    /// For reading a place that may be no folder. It then has no backups.
    pub(super) fn unchecked(place: &Place) -> Self {
        Self { place: place.clone(), verified: RefCell::default(), _lock: None }
    }

    /// For writing.
    pub(super) fn create(place: &Place) -> Result<Self, CliError> {
        Ok(Self { _lock: place.lock()?, place: place.clone(), verified: RefCell::default() })
    }

    pub(super) fn of(&self, number: u32) -> Place {
        self.place.join(format!("backup-{number}"))
    }

    /// The file of a manifest's entry. It never lies outside the backup.
    fn file(&self, manifest: &Manifest, file: &Stored) -> Place {
        self.of(manifest.number).join(Path::new(&file.name).file_name().unwrap_or_default())
    }

    pub(super) fn has_none(&self) -> CliError {
        let advice = if self.place.join(MANIFEST).read().is_ok() {
            "; name the directory that contains this one"
        } else {
            ""
        };
        CliError::Failed(format!("{} has no finished backup{advice}", self.place))
    }

    /// The numbers of all backups, ascending.
    pub(super) fn numbers(&self) -> Result<Vec<u32>, CliError> {
        let number = |name: String| name.strip_prefix("backup-")?.parse().ok();
        Ok(Vec::from_iter(self.place.names()?.into_iter().filter_map(number).collect::<BTreeSet<u32>>()))
    }

    pub(super) fn has_backups(&self) -> Result<bool, CliError> {
        for number in self.numbers()? {
            if self.of(number).has_files()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// `None` if the backup was interrupted before it had written anything.
    pub(super) fn manifest_if_begun(&self, number: u32) -> Result<Option<Manifest>, CliError> {
        let files = self.of(number).list()?;
        if files.iter().all(|file| file.name == "manifest.new" || file.name.starts_with(RESERVED)) {
            return Ok(None);
        }

        // The reservations of earlier releases are empty.
        let reservation = files.iter().find(|file| file.name.starts_with(RESERVED) && file.bytes > 0);
        match reservation.filter(|_| files.iter().all(|file| file.name != MANIFEST)) {
            // The metadata is written just before the manifest.
            Some(_) if files.iter().any(|file| file.name == METADATA) => Err(self.of(number).unusable(
                "it has lost its manifest, or was interrupted at its very end; delete it, or use --number",
            )),
            Some(reservation) => {
                let path = self.of(number).join(&reservation.name);
                Self::parse(&path, &path.read()?, number).map(Some)
            }
            None => self.manifest(number).map(Some),
        }
    }

    pub(super) fn manifest(&self, number: u32) -> Result<Manifest, CliError> {
        self.manifests(&[number]).remove(0)
    }

    /// Reads them side by side.
    pub(super) fn manifests(&self, numbers: &[u32]) -> Vec<Result<Manifest, CliError>> {
        let paths = Vec::from_iter(numbers.iter().map(|number| self.of(*number).join(MANIFEST)));
        let contents = self.place.read_each(&paths).into_iter().zip(&paths).zip(numbers);
        contents.map(|((content, path), number)| Self::parse(path, &content?, *number)).collect()
    }

    fn parse(path: &Place, content: &[u8], number: u32) -> Result<Manifest, CliError> {
        let whole: Value = serde_json::from_slice(content).map_err(|error| damaged(path, error))?;
        if whole["sha256"] != sha256(whole["backup"].to_string().as_bytes()) {
            return Err(damaged(path, "it does not have its checksum"));
        }
        if [FORMAT, LATER_FORMAT].iter().all(|format| whole["backup"]["format"] != *format) {
            return Err(path.unusable("a later release has written it; use that one"));
        }

        let manifest = Manifest::deserialize(&whole["backup"]).map_err(|error| damaged(path, error))?;
        if manifest.number != number || manifest.base.is_some_and(|base| base >= number) {
            return Err(damaged(path, format!("it is that of backup {}", manifest.number)));
        }
        Ok(manifest)
    }

    pub(super) fn finished(&self, number: u32) -> Result<Manifest, CliError> {
        let manifest = match self.manifest(number) {
            Err(error) if !is_unavailable(&error) => self.manifest_if_begun(number)?.ok_or(error)?,
            read => read?,
        };

        let unfinished =
            || CliError::Failed(format!("backup {number} is not finished; see '{PROGRAM} backup --help'"));
        Some(manifest).filter(|manifest| manifest.is_finished).ok_or_else(unfinished)
    }

    /// A backup and those that it needs, the newest first.
    pub(super) fn chain(&self, number: u32) -> Result<Vec<Manifest>, CliError> {
        let mut chain = vec![self.manifest(number)?];
        while let Some((last, base)) = chain.last().and_then(|last| Some((last, last.base?))) {
            let base = self.manifest(base)?;
            if last.base_sha256 != Some(base.sha256()) {
                let how = format!("backup {} is based on another backup {}", last.number, base.number);
                return Err(damaged(&self.of(base.number).join(MANIFEST), how));
            }
            chain.push(base);
        }
        Ok(chain)
    }

    /// Makes an empty directory for a backup, in place of one that was not finished.
    pub(super) fn begin(&self, manifest: &Manifest) -> Result<(), CliError> {
        let directory = self.of(manifest.number);
        if directory.is_in_bucket() {
            // Of two commands that take the same number, at least one sees the other's file.
            let own = format!("{RESERVED}{}", random_name());
            directory.join(&own).write(manifest.file_content())?;
            if directory.names()?.iter().any(|name| *name != own) {
                return Err(directory.unusable("another backup is being written there"));
            }
            return Ok(());
        }

        self.save(manifest)?;
        directory.remove_files(directory.names()?.into_iter().filter(|name| name != MANIFEST))
    }

    pub(super) fn save(&self, manifest: &Manifest) -> Result<(), CliError> {
        debug_assert!(manifest.is_finished || !self.place.is_in_bucket(), "a bucket gets only the last one");
        self.of(manifest.number).join(MANIFEST).write(manifest.file_content())
    }

    pub(super) fn save_metadata(&self, manifest: &mut Manifest, entries: &[Entry]) -> Result<(), CliError> {
        let text = format!("{:#}\n", json!(entries));
        self.of(manifest.number).join(METADATA).write(text.clone())?;
        manifest.metadata =
            Some(Stored { name: METADATA.into(), bytes: text.len() as u64, sha256: sha256(text.as_bytes()) });
        Ok(())
    }

    pub(super) fn metadata(&self, manifest: &Manifest) -> Result<Vec<Entry>, CliError> {
        let Some(file) = &manifest.metadata else { return Ok(Vec::new()) };
        let path = self.file(manifest, file);
        check(&path, file)?;
        serde_json::from_slice(&path.read()?).map_err(|error| damaged(&path, error))
    }

    /// Compares the files of some modules with their checksums.
    pub(super) fn verify(
        &self,
        manifest: &Manifest,
        is_needed: impl Fn(&str) -> bool,
        progress: &mut Progress,
    ) -> Result<(), CliError> {
        let parts =
            manifest.modules.iter().filter(|(name, _)| is_needed(name)).flat_map(|(_, module)| &module.parts);
        for file in parts.map(|part| &part.file).chain(&manifest.metadata) {
            let path = self.file(manifest, file);
            let name = (manifest.number, file.name.clone());
            if !self.verified.borrow().contains(&name) {
                progress.show(|| format!("verifying {path}"));
                check(&path, file)?;
                self.verified.borrow_mut().insert(name);
            }
        }
        Ok(())
    }

    /// Finds missing and cut files without reading any.
    pub(super) fn check_sizes(&self, manifest: &Manifest) -> Result<(), CliError> {
        let sizes = BTreeMap::from_iter(
            self.of(manifest.number).list()?.into_iter().map(|file| (file.name, file.bytes)),
        );
        let parts = manifest.modules.values().flat_map(|module| &module.parts).map(|part| &part.file);

        let wrong = parts.chain(&manifest.metadata).find(|file| sizes.get(&file.name) != Some(&file.bytes));
        wrong.map_or(Ok(()), |file| Err(self.file(manifest, file).unusable("it is missing or cut")))
    }

    /// Begins the next part of a module.
    pub(super) fn part(&self, manifest: &Manifest, module: &str) -> Result<PartWriter, CliError> {
        let count = manifest.modules.get(module).map_or(0, |module| module.parts.len());
        let plain: String = module.chars().filter(char::is_ascii_alphanumeric).collect();
        let name = format!("{plain}-{:06}.lz4", count + 1);

        let path = self.of(manifest.number).join(&name);
        let file = path.upload()?;
        Ok(PartWriter {
            name,
            path,
            file,
            sha256: Context::new(&SHA256),
            block: Vec::new(),
            bytes: 0,
            items: 0,
        })
    }

    /// The items of a module in a chain of backups, from a key on. The files must have been verified.
    pub(super) fn items(&self, chain: &[Manifest], module: &str, from: &[u8]) -> Result<Layers, CliError> {
        let mut layers = Vec::new();
        // A backup that was made without the module does not have what earlier ones have of it.
        for (manifest, module) in
            chain.iter().map_while(|manifest| Some((manifest, manifest.modules.get(module)?)))
        {
            let parts = module.parts.iter().filter(|part| *part.through() >= *from);
            let files = parts.map(|part| self.file(manifest, &part.file)).collect();
            let mut layer = Layer { files, open: None, block: Bytes::new(), head: None };

            layer.advance()?;
            while layer.head.as_ref().is_some_and(|(key, _)| **key < *from) {
                layer.advance()?;
            }
            layers.push(layer);
        }
        Ok(Layers(layers))
    }
}

fn check(path: &Place, expected: &Stored) -> Result<(), CliError> {
    let mut file = path.open()?;
    let (mut context, mut chunk, mut bytes) = (Context::new(&SHA256), vec![0; BLOCK_BYTES], 0);
    while let count @ 1.. = file.read(&mut chunk).map_err(|error| path.failed(error))? {
        context.update(&chunk[..count]);
        bytes += count as u64;
    }

    match () {
        () if bytes != expected.bytes => {
            Err(damaged(path, format!("it has {bytes} bytes, not {}", expected.bytes)))
        }
        () if hex(context) != expected.sha256 => Err(damaged(path, "it does not have its checksum")),
        () => Ok(()),
    }
}

/// A part that is being written.
pub(super) struct PartWriter {
    name: String,
    path: Place,
    file: Box<dyn Upload>,
    sha256: Context,
    block: Vec<u8>,
    pub(super) bytes: u64,
    items: u64,
}

impl PartWriter {
    /// Without copies, the key is gone.
    pub(super) fn add(&mut self, key: &[u8], copies: &[Bytes]) -> Result<(), CliError> {
        self.items += 1;
        for copy in copies.iter().chain(copies.is_empty().then_some(&Bytes::new())) {
            rows::put(&mut self.block, key, copy);
            if self.block.len() >= BLOCK_BYTES {
                self.end_block()?;
            }
        }
        Ok(())
    }

    /// A block begins with its size before and after compression.
    fn end_block(&mut self) -> Result<(), CliError> {
        let compressed = lz4_flex::block::compress(&self.block);
        let sizes = [self.block.len(), compressed.len()].map(|size| (size as u32).to_be_bytes());
        for bytes in [sizes.as_flattened(), &compressed] {
            self.file.write_all(bytes).map_err(|error| self.path.failed(error))?;
            self.sha256.update(bytes);
            self.bytes += bytes.len() as u64;
        }
        self.block.clear();
        Ok(())
    }

    pub(super) fn finish(mut self, through: &[u8]) -> Result<Part, CliError> {
        self.end_block()?;
        self.file.finish().map_err(|error| self.path.failed(error))?;
        let file = Stored { name: self.name, bytes: self.bytes, sha256: hex(self.sha256) };
        Ok(Part { file, items: self.items, through: STANDARD.encode(through) })
    }
}

/// The rows of one module in one backup.
struct Layer {
    files: VecDeque<Place>,
    open: Option<(Place, Box<dyn Read>)>,
    block: Bytes,
    head: Option<(Bytes, Bytes)>,
}

/// `None` at the end of the file.
fn read_block(file: &mut dyn Read) -> io::Result<Option<Bytes>> {
    let mut sizes = [[0; 4]; 2];
    match file.read_exact(sizes.as_flattened_mut()) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        result => result?,
    }
    let [plain_bytes, compressed_bytes] = sizes.map(|size| u32::from_be_bytes(size) as usize);
    if plain_bytes.max(compressed_bytes) > READ_BYTES_MAX {
        return Err(io::Error::other("a block is too large"));
    }

    let mut compressed = vec![0; compressed_bytes];
    file.read_exact(&mut compressed)?;
    Ok(Some(lz4_flex::block::decompress(&compressed, plain_bytes).map_err(io::Error::other)?.into()))
}

impl Layer {
    /// Makes the next row the head. Returns the one that was.
    fn advance(&mut self) -> Result<Option<(Bytes, Bytes)>, CliError> {
        loop {
            let Some((path, file)) = &mut self.open else {
                let Some(path) = self.files.pop_front() else { return Ok(self.head.take()) };
                let file = path.open()?;
                self.open = Some((path, file));
                continue;
            };
            if !self.block.is_empty() {
                let row = rows::take(&mut self.block).ok_or_else(|| damaged(path, "a row is cut"))?;
                return Ok(self.head.replace(row));
            }
            match read_block(file).map_err(|error| path.failed(error))? {
                Some(block) => self.block = block,
                None => self.open = None,
            }
        }
    }
}

/// The items of a module in a chain of backups. For each key the newest backup that has it counts.
pub(super) struct Layers(Vec<Layer>);

impl Layers {
    pub(super) fn next(&mut self) -> Result<Option<Copies>, CliError> {
        while let Some(key) = self.0.iter().filter_map(|layer| Some(&layer.head.as_ref()?.0)).min().cloned() {
            let mut copies = Vec::new();
            for layer in &mut self.0 {
                let is_newest = copies.is_empty();
                while layer.head.as_ref().is_some_and(|(next, _)| *next == key) {
                    copies.extend(layer.advance()?.filter(|_| is_newest).map(|(_, copy)| copy));
                }
            }
            if !copies.iter().any(Bytes::is_empty) {
                return Ok(Some((key, copies)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_manifest_keeps_its_checksum() {
        let released = json!({
            "format": 1, "number": 1, "base": null, "base_sha256": null, "cluster": "c", "begun": "b",
            "is_finished": true, "missing": ["n3 is down"], "metadata": null, "modules": {},
        });
        let mut manifest = Manifest::deserialize(&released).unwrap();
        manifest.authority = Some("a".into());
        manifest.entities.insert("accounts".into(), 1);
        manifest.missing.partitions.insert(1);
        assert_eq!(manifest.sha256(), sha256(released.to_string().as_bytes()));
    }
}
