//! The limits for input from clients, and the errors for input that exceeds them. Data that another release has stored
//! may be larger, and is still read.

use ringwork_core::limits::{ROUTING_KEY_BYTES_MAX, STORE_KEY_BYTES_MAX, STORE_VALUE_BYTES_MAX};

/// Length of a bucket type.
pub const TYPE_BYTES_MAX: usize = 64;
/// Length of type, bucket and key together. NUL bytes in the bucket count twice, and there are three bytes between the
/// parts.
pub const NAME_BYTES_MAX: usize = ROUTING_KEY_BYTES_MAX;
/// The same limit in the first release, whose nodes cannot read longer names: see
/// [`ringwork_core::cluster::metadata::features::LONG_OBJECT_NAMES`].
pub const NAME_BYTES_FIRST_RELEASE: usize = 1024;
/// Default limit for an object with all of its siblings, as in Riak. Every read and every repair transfers all of them.
pub const OBJECT_BYTES_DEFAULT: usize = 50 * 1024 * 1024;
/// Objects larger than this are logged, as in Riak.
pub const OBJECT_BYTES_WARN_DEFAULT: usize = 5 * 1024 * 1024;
/// The highest value that can be configured for the limit of an object. Writes on several sides of a split network are
/// joined and never refused, and the result must fit into a row. This is possible for four sides that each have an
/// object of this size with all possible metadata.
pub const OBJECT_BYTES_MAX: usize = 50 * 1024 * 1024;
/// Length of a content type, a charset or a content encoding.
pub const MEDIA_BYTES_MAX: usize = 256;
/// Number of metadata entries, links or index entries of a value, for each of the three.
pub const ENTRIES_MAX: usize = 1000;
/// Size of all metadata of a value.
pub const DESCRIPTION_BYTES_MAX: usize = 256 * 1024;
/// Length of the name of an index or a metadata entry, or of the tag of a link.
pub const ENTRY_NAME_BYTES_MAX: usize = 256;
/// A write that leaves more siblings than this gets a warning, as in Riak.
pub const SIBLINGS_WARN_DEFAULT: usize = 25;
/// A write that adds a sibling beyond this number is refused, as in Riak.
pub const SIBLINGS_MAX_DEFAULT: usize = 100;
/// Length of a causal context as text. This is enough for some hundred replica ids; a key has a few in its lifetime.
pub const CONTEXT_TEXT_BYTES_MAX: usize = 16 * 1024;
/// Entity tags in a condition.
pub const TAGS_MAX: usize = 100;
/// Length of an entity tag.
pub const TAG_BYTES_MAX: usize = 128;
/// Length of an index term and its key together that fit into the key of a row. NUL bytes in the term count twice.
pub const INDEXED_BYTES_MAX: usize = 4080;
/// Length of a regular expression, and of a key in a query.
pub const QUERY_TEXT_BYTES_MAX: usize = 8 * 1024;
/// Size of a compiled regular expression.
pub(crate) const PATTERN_BYTES_MAX: usize = 1024 * 1024;
/// Members and fields that one update of a data type changes.
pub const UPDATE_STEPS_MAX: usize = 100_000;
/// Size of these, each with the names of the maps around it.
pub const UPDATE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How many maps can be around a field.
pub const MAP_DEPTH_MAX: usize = 32;
/// The longest time to live, in seconds: 100 years.
pub(crate) const TTL_SECONDS_MAX: u64 = 100 * 365 * 86_400;
/// Tombstones in the queue for removal. Those beyond this number are found by a sweep.
pub(crate) const BURIALS_WAITING_MAX: usize = 10_000;
/// Objects whose tombstones are removed, or that are forgotten, in one turn. This is well below the number of items
/// that a turn may touch, and takes some milliseconds.
pub(crate) const REAPED_PER_TURN_MAX: usize = 200;

const _: () = {
    assert!(4 * (OBJECT_BYTES_MAX + 2 * DESCRIPTION_BYTES_MAX) <= STORE_VALUE_BYTES_MAX);
    assert!(OBJECT_BYTES_DEFAULT <= OBJECT_BYTES_MAX && DESCRIPTION_BYTES_MAX < OBJECT_BYTES_DEFAULT);
    assert!(SIBLINGS_WARN_DEFAULT < SIBLINGS_MAX_DEFAULT && OBJECT_BYTES_WARN_DEFAULT < OBJECT_BYTES_DEFAULT);
    // The index row of a deleted object has ten bytes before the name.
    assert!(NAME_BYTES_MAX + 10 <= STORE_KEY_BYTES_MAX && NAME_BYTES_FIRST_RELEASE < NAME_BYTES_MAX);
};

/// The error for invalid input from a client. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvInputError {
    /// The bucket type is empty or invalid.
    #[error(
        "the bucket type {0:?} is no name: 1 to {TYPE_BYTES_MAX} bytes without control characters are expected"
    )]
    Type(String),
    /// The bucket or the key is empty.
    #[error("the {0} must not be empty")]
    Empty(&'static str),
    /// The name is too long.
    #[error(
        "type, bucket and key have {bytes} bytes together with separators: at most {NAME_BYTES_MAX} are allowed"
    )]
    NameLength {
        /// Its length, including separators.
        bytes: usize,
    },
    /// A text is too long or has control characters.
    #[error(
        "{field} must be at most {max} bytes of printable text, without control characters; it has {bytes}"
    )]
    Text {
        /// The name of the field.
        field: &'static str,
        /// Its length.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// There are too many entries of one kind.
    #[error("{count} {field}: at most {ENTRIES_MAX} are allowed")]
    Entries {
        /// The kind of the entries.
        field: &'static str,
        /// Their number.
        count: usize,
    },
    /// The metadata is too large.
    #[error(
        "content type, metadata, links and indexes have {bytes} bytes: at most {DESCRIPTION_BYTES_MAX} are allowed"
    )]
    Description {
        /// Its size.
        bytes: usize,
    },
    /// The name of an index does not end in the suffix of a type.
    #[error("the index {field:?} has no type: its name must end in _bin or _int")]
    IndexName {
        /// The name.
        field: String,
    },
    /// The value of an integer index is not an integer.
    #[error("the index {field:?} takes whole numbers of 64 bits; {text:?} is none")]
    IndexInteger {
        /// The name of the index.
        field: String,
        /// The beginning of the value.
        text: String,
    },
    /// The object is too large.
    #[error("the object would have {bytes} bytes: at most {max} are allowed")]
    ObjectTooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// There are too many entity tags, or one of them is too long.
    #[error("at most {TAGS_MAX} entity tags of at most {TAG_BYTES_MAX} bytes are allowed in a condition")]
    Tags,
    /// A time to live is invalid, or the value cannot have one.
    #[error("{0}")]
    Expiry(String),
    /// A query of an index is invalid.
    #[error("Invalid query: {0}")]
    Query(String),
    /// An update does not fit the data type, or is too large.
    #[error("{0}")]
    Update(String),
    /// A MapReduce job is invalid.
    #[error("{0}")]
    Job(String),
}

/// The beginning of a text from a client, for an error message.
pub(crate) fn quoted(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    format!("{:?}", String::from_utf8_lossy(text.get(..64).unwrap_or(text)))
}

/// Compiles a client's regular expression. Matching takes linear time.
pub(crate) fn pattern(text: &str) -> Result<regex::bytes::Regex, String> {
    if text.len() > QUERY_TEXT_BYTES_MAX {
        return Err(format!("a regular expression has at most {QUERY_TEXT_BYTES_MAX} bytes"));
    }

    // As in Riak, it matches bytes.
    let built = regex::bytes::RegexBuilder::new(text).unicode(false).size_limit(PATTERN_BYTES_MAX).build();
    built.map_err(|error| {
        let why = error.to_string();
        let why = why.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("the regular expression {} cannot be used: {why}", quoted(text))
    })
}

fn has_control(text: &str) -> bool {
    text.chars().any(char::is_control)
}

/// Checks the length of a text, and that it has no control characters.
pub(crate) fn check_text(field: &'static str, text: &str, max: usize) -> Result<(), KvInputError> {
    if text.len() > max || has_control(text) {
        return Err(KvInputError::Text { field, bytes: text.len(), max });
    }
    Ok(())
}

/// Checks the name of a bucket type.
pub fn check_type(name: &str) -> Result<(), KvInputError> {
    if name.is_empty() || name.len() > TYPE_BYTES_MAX || has_control(name) {
        let shown = name.chars().take(TYPE_BYTES_MAX).collect();
        return Err(KvInputError::Type(shown));
    }
    Ok(())
}
