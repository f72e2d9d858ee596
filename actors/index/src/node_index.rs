//! One index of a node. Documents are added and removed, and can be found after the next commit. With each commit the
//! caller's notes are stored, which say up to where it has read the vnodes.

use crate::columns::Columns;
use crate::field_names::FieldNames;
use crate::id_filter::KnownIds;
use crate::id_ranges::{self, IdRange};
use crate::layout;
use crate::search::Reading;
use crate::slots::{Assigned, Slots};
use crate::writer_files::WriterFiles;
use ringwork_core::ids::Partition;
use ringwork_search::document::Fields;
use ringwork_search::schema::Schema;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tantivy::directory::RamDirectory;
use tantivy::indexer::{IndexWriterOptions, LogMergePolicy, UserOperation};
use tantivy::query::RangeQuery;
use tantivy::{Index, IndexReader, IndexWriter, ReloadPolicy, TantivyDocument, TantivyError, Term};

/// Memory for documents between two commits. When it is full, a part of the index is written.
const WRITER_BYTES: usize = 32 * 1024 * 1024;

/// A part of the index is rewritten when more than this share of its documents is deleted.
const DELETED_SHARE_MAX: f32 = 0.2;

/// What the caller stores with a commit.
pub type Notes = BTreeMap<String, String>;

/// An index that cannot be used. It can be deleted and built again.
#[derive(Debug, thiserror::Error)]
#[error("the search index: {0}")]
pub struct IndexError(pub(crate) String);

impl From<TantivyError> for IndexError {
    fn from(error: TantivyError) -> Self {
        Self(error.to_string())
    }
}

/// The text that tantivy stores with a commit.
#[derive(Default, Serialize, Deserialize)]
struct Payload {
    /// The schema's text: another one needs another index.
    schema: String,
    slots: Assigned,
    notes: Notes,
    /// Earlier releases have not stored them.
    field_names: Option<FieldNames>,
}

/// One full-text index on this node.
pub struct NodeIndex {
    /// `None` for an index in memory. An index that takes another schema hands them on, and the last one closes them.
    files: Option<Arc<WriterFiles>>,
    pub(crate) schema: Schema,
    schema_text: String,
    index: Index,
    pub(crate) reader: IndexReader,
    pub(crate) columns: Arc<Columns>,
    slots: Mutex<Arc<Slots>>,
    field_names: Mutex<FieldNames>,
    writing: Mutex<Writing>,
    /// A search has failed, perhaps because a file is damaged.
    pub(crate) is_suspect: AtomicBool,
}

#[derive(Default)]
struct Writing {
    writer: Option<IndexWriter>,
    known: Option<KnownIds>,
    is_dirty: bool,
    notes: Notes,
}

/// Tantivy does not check what it reads, and may panic or give wrong results.
fn check_files(index: &Index) -> Result<(), IndexError> {
    let damaged = index.validate_checksum()?.into_iter().min();
    damaged.map_or(Ok(()), |file| Err(IndexError(format!("{} is damaged", file.display()))))
}

impl Drop for NodeIndex {
    fn drop(&mut self) {
        self.files.take().and_then(Arc::into_inner).iter().for_each(WriterFiles::close);
    }
}

/// Fails if the documents have fields that the release which has built the index could not search as this one does.
fn names_of_earlier_release(
    reader: &IndexReader,
    slots: &Slots,
    schema: &Schema,
) -> Result<FieldNames, IndexError> {
    if !schema.has_newly_supported_fields() {
        return Ok(FieldNames::unknown());
    }

    let names = FieldNames::of_documents(&reader.searcher(), slots.fixed.text)?;
    let is_whole = names.all(|name| !schema.is_newly_supported(name));
    is_whole
        .then_some(names)
        .ok_or_else(|| IndexError("this release can search more of its fields".to_owned()))
}

impl NodeIndex {
    /// Opens the index in a directory, or in memory. One that is damaged, or was made for another schema, is replaced
    /// by an empty one. Returns it with the notes of its last commit.
    pub fn open(directory: Option<&Path>, schema_text: &str) -> Result<(Self, Notes), IndexError> {
        let broken = |error: &dyn std::fmt::Display| IndexError(error.to_string());
        let Some(directory) = directory else {
            let index = Index::open_or_create(RamDirectory::create(), crate::slots::schema())?;
            return Self::over(index.clone(), None, &index, schema_text);
        };
        let at = || -> Result<(Self, Notes), IndexError> {
            std::fs::create_dir_all(directory).map_err(|error| broken(&error))?;
            let files = WriterFiles::open(directory).map_err(|error| broken(&error))?;
            let index = Index::open_or_create(files.clone(), crate::slots::schema())?;
            let searched = Index::open_in_dir(directory)?;
            check_files(&searched)?;
            Self::over(index, Some(files), &searched, schema_text)
        };
        match at() {
            Ok(opened) => Ok(opened),
            Err(error) => {
                tracing::info!(%error, directory = %directory.display(), "a search index is built again");
                std::fs::remove_dir_all(directory).map_err(|error| broken(&error))?;
                at()
            }
        }
    }

    /// The schema for which the index in a directory was made, if it has a commit.
    #[doc(hidden)]
    pub fn stored_schema(directory: &Path) -> Option<String> {
        let payload = Index::open_in_dir(directory).ok()?.load_metas().ok()?.payload?;
        serde_json::from_str::<Payload>(&payload).ok().map(|payload| payload.schema)
    }

    /// Whether a write has found the disk full since the index was opened. An error then does not mean damage: the
    /// index can be opened again at its last commit.
    #[doc(hidden)]
    pub fn has_lacked_room(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.has_lacked_room())
    }

    /// `searched` is the same index as searches read it.
    fn over(
        index: Index,
        files: Option<WriterFiles>,
        searched: &Index,
        schema_text: &str,
    ) -> Result<(Self, Notes), IndexError> {
        let schema = Schema::from_xml(schema_text).map_err(|error| IndexError(error.0))?;
        let mut slots = Slots::of(&index.schema(), index.tokenizers())
            .ok_or_else(|| IndexError("another layout".to_owned()))?;
        let reader: IndexReader = searched.reader_builder().reload_policy(ReloadPolicy::Manual).try_into()?;

        let mut notes = Notes::new();
        let mut field_names = FieldNames::default();
        if let Some(payload) = index.load_metas()?.payload {
            let payload: Payload =
                serde_json::from_str(&payload).map_err(|error| IndexError(error.to_string()))?;
            if payload.schema != schema_text {
                return Err(IndexError("its schema has changed".to_owned()));
            }
            slots.restore(payload.slots, &schema);
            notes = payload.notes;
            field_names = match payload.field_names {
                Some(names) => names,
                None => names_of_earlier_release(&reader, &slots, &schema)?,
            };
        }

        let writing = Writing { notes: notes.clone(), ..Writing::default() };
        let opened = Self {
            schema,
            schema_text: schema_text.to_owned(),
            index,
            files: files.map(Arc::new),
            reader,
            field_names: Mutex::new(field_names),
            columns: Arc::default(),
            slots: Mutex::new(Arc::new(slots)),
            writing: Mutex::new(writing),
            is_suspect: AtomicBool::new(false),
        };
        Ok((opened, notes))
    }

    /// The same index under another schema, if that would have made the same of all documents so far. This one can
    /// then still be searched, but must not be changed any more.
    #[doc(hidden)]
    pub fn with_schema(&self, schema_text: &str) -> Option<Self> {
        let mut next = self.read_with(&Schema::from_xml(schema_text).ok()?)?;
        next.files.clone_from(&self.files);
        schema_text.clone_into(&mut next.schema_text);

        // The next commit stores the schema.
        *next.writing() = Writing { is_dirty: true, ..std::mem::take(&mut *self.writing()) };
        Some(next)
    }

    /// Like [`Self::with_schema`], but the result can only be searched, and this index goes on.
    #[doc(hidden)]
    pub fn read_with(&self, schema: &Schema) -> Option<Self> {
        let field_names = self.field_names().clone();
        let slots = self.slots();

        // A slot keeps its type, also if the documents that have used it are gone.
        let is_alike = |name: &str| self.schema.indexes_alike(schema, name);
        let may_be_marked = !field_names.all(|name| name != "_yz_id");
        let is_mark_alike = !may_be_marked || is_alike(layout::ERROR_MARK);
        if !is_mark_alike || !field_names.all(is_alike) || !slots.assigned().names().all(is_alike) {
            return None;
        }

        Some(Self {
            files: None,
            schema: schema.clone(),
            schema_text: String::new(),
            index: self.index.clone(),
            reader: self.reader.clone(),
            columns: self.columns.clone(),
            slots: Mutex::new(slots),
            field_names: Mutex::new(field_names),
            writing: Mutex::default(),
            is_suspect: AtomicBool::new(self.is_suspect.load(Ordering::Relaxed)),
        })
    }

    fn field_names(&self) -> MutexGuard<'_, FieldNames> {
        self.field_names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The schema for which the index was made.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Its text.
    pub fn schema_text(&self) -> &str {
        &self.schema_text
    }

    /// The slots as they are now. A search must take its searcher first, so that they have all of its fields.
    pub(crate) fn slots(&self) -> Arc<Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Drops the changes since the last commit and their files, so that the index can be opened again.
    #[doc(hidden)]
    pub fn abandon_changes(&self) {
        let mut writing = self.writing();
        writing.writer = None;
        if let Ok(writer) = self.writer(&mut writing) {
            // The next commit tries it again.
            let _ = writer.garbage_collect_files().wait();
        }
        writing.writer = None;
    }

    /// Checks the files if a search has failed since the last call. A damaged index has to be built again.
    pub fn check(&self) -> Result<(), IndexError> {
        if self.is_suspect.swap(false, Ordering::Relaxed) { self.verify() } else { Ok(()) }
    }

    /// Checks the files.
    #[doc(hidden)]
    pub fn verify(&self) -> Result<(), IndexError> {
        check_files(&self.index)
    }

    fn writing(&self) -> MutexGuard<'_, Writing> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds documents, in place of those that had this id. Usually there is one; an object with several values has one
    /// for each, and nested documents come together. `texts` are the documents as JSON.
    pub fn put(&self, id: &str, partition: Partition, texts: &[&str]) -> Result<(), IndexError> {
        self.put_until(id, partition, texts, &[])
    }

    /// The same for documents that may expire. `ends_ms` is in the order of `texts`.
    #[doc(hidden)]
    pub fn put_until(
        &self,
        id: &str,
        partition: Partition,
        texts: &[&str],
        ends_ms: &[Option<u64>],
    ) -> Result<(), IndexError> {
        let mut documents: SmallVec<[TantivyDocument; 1]> = SmallVec::new();
        for (place, text) in texts.iter().enumerate() {
            let number = KnownIds::number_of(id).wrapping_add(place as i64);
            let mut document = self.document(id, number, partition, text)?;
            if let Some(Some(end_ms)) = ends_ms.get(place) {
                document.add_text(self.slots().fixed.id, id_ranges::id_of_end(*end_ms));
            }
            documents.push(document);
        }
        let term = Term::from_field_text(self.slots().fixed.id, id);
        let mut writing = self.writing();
        let is_new = !self.known(&mut writing)?.insert(id.as_bytes());
        let writer = self.writer(&mut writing)?;
        if !is_new {
            writer.delete_term(term);
        }
        // Documents that are added at once stay neighbours, which nested ones rely on.
        writer.run(documents.into_iter().map(UserOperation::Add))?;
        writing.is_dirty = true;
        Ok(())
    }

    fn document(
        &self,
        id: &str,
        number: i64,
        partition: Partition,
        text: &str,
    ) -> Result<TantivyDocument, IndexError> {
        let fields: Fields = serde_json::from_str(text).map_err(|error| IndexError(error.to_string()))?;
        self.field_names().note(&fields);

        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let mut document = layout::document(&self.schema, &mut slots, &fields);
        document.add_text(slots.fixed.id, id);
        document.add_i64(slots.fixed.number, number);
        document.add_u64(slots.fixed.partition, u64::from(partition.0));
        document.add_text(slots.fixed.text, text);
        Ok(document)
    }

    /// Removes all documents that match a query.
    pub fn remove_matching(self: &Arc<Self>, query: &str) -> Result<(), IndexError> {
        let query = Reading::of(self).compile(query).map_err(|error| IndexError(error.to_string()))?;
        let mut writing = self.writing();
        self.writer(&mut writing)?.delete_query(query)?;
        writing.is_dirty = true;
        Ok(())
    }

    /// Removes a document, if it is there.
    pub fn remove(&self, id: &str) -> Result<(), IndexError> {
        self.delete(Term::from_field_text(self.slots().fixed.id, id))
    }

    /// Removes the documents of a partition.
    pub fn remove_partition(&self, partition: Partition) -> Result<(), IndexError> {
        let term = Term::from_field_u64(self.slots().fixed.partition, u64::from(partition.0));
        let query = RangeQuery::new(Bound::Included(term.clone()), Bound::Included(term));
        let mut writing = self.writing();
        self.writer(&mut writing)?.delete_query(Box::new(query))?;
        writing.is_dirty = true;
        Ok(())
    }

    /// Removes the documents whose ids are in these ranges.
    #[doc(hidden)]
    pub fn remove_ranges(&self, ranges: &[IdRange]) -> Result<(), IndexError> {
        let query = id_ranges::query(self.slots().fixed.id, ranges);
        let mut writing = self.writing();
        self.writer(&mut writing)?.delete_query(query)?;
        writing.is_dirty = true;
        Ok(())
    }

    fn delete(&self, term: Term) -> Result<(), IndexError> {
        let mut writing = self.writing();
        self.writer(&mut writing)?.delete_term(term);
        writing.is_dirty = true;
        Ok(())
    }

    /// Makes all changes searchable, and stores them together with the notes.
    pub fn commit(&self, notes: &Notes) -> Result<(), IndexError> {
        let mut writing = self.writing();
        if !writing.is_dirty && writing.notes == *notes {
            return if writing.writer.is_some() { self.follow_merges() } else { Ok(()) };
        }
        let payload = Payload {
            schema: self.schema_text.clone(),
            slots: self.slots().assigned().clone(),
            notes: notes.clone(),
            field_names: Some(self.field_names().clone()),
        };
        let payload = serde_json::to_string(&payload).map_err(|error| IndexError(error.to_string()))?;
        let mut prepared = self.writer(&mut writing)?.prepare_commit()?;
        prepared.set_payload(&payload);
        prepared.commit()?;
        writing.is_dirty = false;
        writing.notes.clone_from(notes);
        self.reader.reload()?;
        self.columns.keep(&self.reader.searcher());
        if writing.known.as_ref().is_some_and(KnownIds::is_full) {
            writing.known = None;
        }
        Ok(())
    }

    /// Lets searches use the parts that merges have made. Until then the old ones keep their disk space and memory.
    fn follow_merges(&self) -> Result<(), IndexError> {
        // The list of parts is stored with all slots, and takes too long to parse for every commit without changes.
        if self.files.as_ref().is_some_and(|files| !files.take_changed()) {
            return Ok(());
        }

        let searcher = self.reader.searcher();
        let (searched, stored) = (searcher.generation().segments(), self.index.searchable_segment_ids()?);
        if stored.len() != searched.len() || !stored.iter().all(|segment| searched.contains_key(segment)) {
            self.reader.reload()?;
            self.columns.keep(&self.reader.searcher());
        }
        Ok(())
    }

    /// Begins to rewrite all parts that have deleted documents.
    pub fn compact(&self) -> Result<(), IndexError> {
        let (mut writing, parts) = (self.writing(), self.index.searchable_segment_metas()?);
        for part in parts.iter().filter(|part| part.has_deletes()) {
            // This fails only for a part that is being merged already.
            drop(self.writer(&mut writing)?.merge(&[part.id()]));
        }
        Ok(())
    }

    /// Whether there are changes since the last commit.
    pub fn is_dirty(&self) -> bool {
        self.writing().is_dirty
    }

    /// Ends the threads and frees the memory that writing needs, until the next change.
    pub fn rest(&self) {
        let mut writing = self.writing();
        if !writing.is_dirty && writing.writer.is_some() {
            (writing.writer, writing.known) = (None, None);
            // If this fails, so does the next commit.
            let _ = self.follow_merges();
        }
    }

    /// Waits until the parts of the index that are being merged are merged, and frees the memory that writing needs.
    pub fn finish(&self) -> Result<(), IndexError> {
        let mut writing = self.writing();
        writing.known = None;
        let writer = writing.writer.take();
        writer.map_or(Ok(()), IndexWriter::wait_merging_threads)?;
        Ok(self.reader.reload()?)
    }

    /// The number of documents, and the size of the index on disk.
    pub fn size(&self) -> (u64, u64) {
        let searcher = self.reader.searcher();
        let bytes = searcher.space_usage().map_or(0, |usage| usage.total().get_bytes());
        (searcher.num_docs(), bytes)
    }

    fn writer<'a>(&self, writing: &'a mut Writing) -> Result<&'a mut IndexWriter, IndexError> {
        if writing.writer.is_none() {
            let options = IndexWriterOptions::builder()
                .memory_budget_per_thread(WRITER_BYTES)
                .num_worker_threads(1)
                .num_merge_threads(1)
                .build();
            let (writer, mut policy) = (self.index.writer_with_options(options)?, LogMergePolicy::default());
            policy.set_del_docs_ratio_before_merge(DELETED_SHARE_MAX);
            writer.set_merge_policy(Box::new(policy));
            writing.writer = Some(writer);
        }
        writing.writer.as_mut().ok_or_else(|| IndexError("it cannot be written".to_owned()))
    }

    /// The filter of known ids. After a start it is made from the index.
    fn known<'a>(&self, writing: &'a mut Writing) -> Result<&'a mut KnownIds, IndexError> {
        if writing.known.is_none() {
            let searcher = self.reader.searcher();
            let mut known = KnownIds::with_room_for(searcher.num_docs() as usize);
            for segment in searcher.segment_readers() {
                let ids = segment.inverted_index(self.slots().fixed.id)?;
                let mut stream = ids.terms().stream().map_err(|error| IndexError(error.to_string()))?;
                while stream.advance() {
                    known.insert(stream.key());
                }
            }
            writing.known = Some(known);
        }
        writing.known.as_mut().ok_or_else(|| IndexError("it cannot be read".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_search::schema::DEFAULT_XML;
    use tantivy::Directory;

    #[test]
    fn the_list_of_parts_is_read_only_after_the_writer_has_changed_it() {
        let directory = tempfile::tempdir().unwrap();
        let (index, notes) = NodeIndex::open(Some(directory.path()), DEFAULT_XML).unwrap();
        for id in ["a", "b"] {
            index.put(id, Partition(0), &["{}"]).unwrap();
            index.commit(&notes).unwrap();
        }
        let searched_parts = || {
            index.commit(&notes).unwrap();
            index.reader.searcher().segment_readers().len()
        };
        assert_eq!(searched_parts(), 2);

        let parts = index.index.searchable_segment_ids().unwrap();
        let merge = index.writer(&mut index.writing()).unwrap().merge(&parts);
        merge.wait().unwrap();
        assert_eq!(searched_parts(), 1);

        std::fs::remove_file(directory.path().join("meta.json")).unwrap();
        assert_eq!(searched_parts(), 1);
    }

    #[test]
    fn another_schema_needs_a_rebuild_only_if_it_concerns_a_field_of_the_documents() {
        let with = |element: &str| DEFAULT_XML.replace("</fields>", &format!("{element}</fields>"));
        let directory = tempfile::tempdir().unwrap();
        let (index, notes) = NodeIndex::open(Some(directory.path()), DEFAULT_XML).unwrap();
        index.put("a", Partition(0), &[r#"{"title": "ring"}"#]).unwrap();

        assert!(index.with_schema(&with(r#"<field name="title" type="string"/>"#)).is_none());
        assert!(index.with_schema(&with(r#"<copyField source="title" dest="title_s"/>"#)).is_none());

        let with_year = with(r#"<field name="year" type="long"/>"#);
        let next = index.with_schema(&with_year).unwrap();
        drop(index);
        next.put("b", Partition(0), &[r#"{"year": 1999}"#]).unwrap();
        next.commit(&notes).unwrap();
        drop(next);

        let (reopened, _) = NodeIndex::open(Some(directory.path()), &with_year).unwrap();
        assert_eq!(reopened.size().0, 2);
        assert!(reopened.with_schema(DEFAULT_XML).is_none());
    }

    #[test]
    fn an_index_with_too_many_field_names_takes_no_other_schema() {
        let (index, _) = NodeIndex::open(None, DEFAULT_XML).unwrap();
        assert!(index.with_schema(DEFAULT_XML).is_some());

        let (index, _) = NodeIndex::open(None, DEFAULT_XML).unwrap();
        let fields = Fields::from_iter((0..200).map(|number| (format!("{number:01000}"), 1.into())));
        index.put("a", Partition(0), &[&serde_json::to_string(&fields).unwrap()]).unwrap();
        assert!(index.with_schema(DEFAULT_XML).is_none());
    }

    #[test]
    fn an_index_of_an_earlier_release_is_rebuilt_if_that_could_not_search_its_fields() {
        let thai = r#"<fieldType name="thai" class="solr.TextField"><analyzer><tokenizer name="thai"/></analyzer>
            </fieldType><field name="name" type="thai"/></fields>"#;
        let schema = DEFAULT_XML.replace("</fields>", thai);

        for (document, documents_left) in [(r#"{"title": "a"}"#, 1), (r#"{"name": "a"}"#, 0)] {
            let directory = tempfile::tempdir().unwrap();
            let (index, notes) = NodeIndex::open(Some(directory.path()), &schema).unwrap();
            index.put("a", Partition(0), &[document]).unwrap();
            index.commit(&notes).unwrap();
            drop(index);

            let list = directory.path().join("meta.json");
            std::fs::write(&list, std::fs::read_to_string(&list).unwrap().replace("field_names", "unused"))
                .unwrap();
            let (reopened, _) = NodeIndex::open(Some(directory.path()), &schema).unwrap();
            assert_eq!(reopened.size().0, documents_left, "{document}");
        }
    }

    #[test]
    fn a_merge_cannot_write_after_the_index_is_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let (index, _) = NodeIndex::open(Some(directory.path()), DEFAULT_XML).unwrap();
        let of_merge = index.index.directory().clone();
        drop(index);

        assert!(of_merge.open_write(Path::new("late.idx")).is_err());
        assert!(of_merge.atomic_write(Path::new("meta.json"), b"{}").is_err());
        assert!(!directory.path().join("late.idx").exists());
    }
}
