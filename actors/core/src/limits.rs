//! All limits that are not settings. Each has its unit in its name and the reason for its value. Settings are in the
//! node's configuration; their defaults and ranges are here.

pub use ringwork_ring::limits::{RING_SIZE_DEFAULT, RING_SIZE_MAX, RING_SIZE_MIN};

/// Maximum size of a routing key. In kv it is the name of an object; a chat user has at most 128 bytes. Together with
/// what a module adds, it is a key in a store.
pub const ROUTING_KEY_BYTES_MAX: usize = 4080;
/// Maximum size of a key in a store: a routing key and what a module adds to it. A module that escapes its keys must
/// limit them further.
pub const STORE_KEY_BYTES_MAX: usize = 4096;
/// Maximum size of a stored value: four objects of 50 MiB, which the sides of a split network may have written and
/// which are joined, and room for their metadata.
pub const STORE_VALUE_BYTES_MAX: usize = 208 * 1024 * 1024;
/// Maximum size of an encoded message: a stored value and its envelope. Messages that are larger than a part are sent
/// in parts.
pub const MESSAGE_BYTES_MAX: usize = 224 * 1024 * 1024;
/// Maximum size of the body of a frame. Nodes with a release that does not support parts get nothing larger.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Size of one part of a large message, and of the largest message that is sent as a whole. Everything else on a
/// connection may have to wait for it, which takes a fraction of a millisecond on a fast network.
pub const PART_BYTES: usize = 256 * 1024;
/// Limit for the large messages that may be unfinished at a time in one direction of a connection.
pub const PARTED_MESSAGES_MAX: usize = 8;
/// Limit for their total announced size: one of the maximum size, or several smaller ones.
pub const PARTED_BYTES_MAX: usize = MESSAGE_BYTES_MAX;
/// How much memory a decoder may allocate for a message of up to a sixteenth of this size. For larger messages the
/// limit is the maximum size of a message.
pub const DECODED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a message before the handshake is complete. A `Hello` has a few hundred bytes.
pub const HANDSHAKE_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a node's name, the same as for a host name.
pub const NODE_NAME_BYTES_MAX: usize = 255;
/// Maximum size of a reason as text (a refusal, a goodbye): a few lines for a log.
pub const REASON_BYTES_MAX: usize = 1024;
/// The maximum number of replicas of a key. It is more than Riak users needed, and small enough for fixed-size tables.
pub const N_VAL_MAX: usize = 16;
/// The default number of replicas of a key.
pub const N_VAL_DEFAULT: usize = 3;
/// Maximum size of a service's name, which is part of the names of keyspaces on disk.
pub const SERVICE_NAME_BYTES_MAX: usize = 32;
/// How often a data directory may be started, because message ids have 24 bits for the boot number.
pub const BOOTS_MAX: u32 = (1 << 24) - 1;
/// How far a time from another node may be ahead of the local clock. Later times are ignored.
pub const CLOCK_AHEAD_MS_MAX: u64 = 5 * 60 * 1000;
/// How far a node's wall clock may differ from what a majority of the members says before it is corrected. Readers that
/// continue from a cursor look back two seconds, so a write whose time is wrong by this much is still seen.
pub const CLOCK_DIFFERENCE_MS_MAX: u64 = 500;
/// How long a precise reading of a member's clock is preferred to later, less precise ones. Clocks drift by some
/// milliseconds in this time.
pub const CLOCK_READING_STANDS_MS: u64 = 10 * 60 * 1000;
/// How long the last reading of an absent member's clock is used. Clocks drift by some seconds in a day.
pub const CLOCK_READING_KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// Limit for the members that a cluster has ever had, including removed ones. It bounds the memory that other nodes can
/// make this one use.
pub const MEMBERS_MAX: usize = 8192;
/// Maximum size of a node's address: a DNS name of 253 bytes and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;
/// Maximum size of a location's name.
pub const LOCATION_BYTES_MAX: usize = 256;
/// How many consecutive partitions should be on distinct nodes. It is one more than the usual three replicas, so that a
/// fallback is a fourth node and not one of the three.
pub const TARGET_N: usize = 4;
/// Limit for the items that one turn may send to other replicas. A turn should take microseconds, and its effects are
/// kept in memory.
pub const TURN_ITEMS_MAX: usize = 4096;
/// Commands that a vnode may have scheduled for itself. A module needs one or two.
pub const LATER_COMMANDS_MAX: usize = 64;
/// Limit for the items in one batch of a transfer, which a receiver merges between two requests of clients.
pub const BATCH_ITEMS_MAX: usize = 1000;
/// Maximum size of one batch of a transfer, unless it is a single item. It takes about a millisecond on a fast network.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Limit for the unacknowledged batches of a transfer. It is enough to hide one sync of the receiver's disk, and limits
/// what is sent twice after a broken connection.
pub const WINDOW_BATCHES_MAX: u16 = 8;
/// Limit for their total size, except that a single batch may exceed it.
pub const WINDOW_BYTES_MAX: usize = WINDOW_BATCHES_MAX as usize * BATCH_BYTES_MAX;
/// Limit for the services in one transfer of a partition, the same as in a node's report.
pub const TRANSFER_SERVICES_MAX: usize = 64;
/// Limit for the dirty keys of a vnode, which are kept in memory and on disk. If there are more, the transfer begins
/// anew, which is then cheaper.
pub const DIRTY_KEYS_MAX: usize = 65_536;
/// The default limit of concurrent transfers in each direction.
pub const HANDOFF_LIMIT_DEFAULT: u32 = 4;
/// The maximum for that limit. Each transfer needs a connection, a snapshot and a window of batches on both sides.
pub const HANDOFF_LIMIT_MAX: u32 = 64;
/// The lowest rate to which a transfer can be limited, so that a cluster settles at all. After the largest item a
/// sender pauses for a quarter of an hour, and sends signs of life in the meantime.
pub const HANDOFF_BYTES_PER_SECOND_MIN: u64 = 256 * 1024;
/// The highest rate limit, which is beyond any disk.
pub const HANDOFF_BYTES_PER_SECOND_MAX: u64 = 1024 * 1024 * 1024 * 1024;
/// Maximum size of the name of a metadata namespace.
pub const METADATA_NAME_BYTES_MAX: usize = 32;
/// Maximum size of a metadata key: two names of nodes or services, and words between them.
pub const METADATA_KEY_BYTES_MAX: usize = 512;
/// Maximum size of a metadata value. Every node keeps all of them in memory, so larger values belong in a module's
/// store.
pub const METADATA_VALUE_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a namespace, which is sent as a whole after every change.
pub const METADATA_NAMESPACE_BYTES_MAX: usize = 1024 * 1024;
/// Limit for the number of namespaces.
pub const METADATA_NAMESPACES_MAX: usize = 64;
/// Maximum size of all metadata after a write.
pub const METADATA_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum size of all metadata after a join. Sides of a split network may each have written up to their limits, and
/// their writes must be joined. It must fit into a file and a message.
pub const METADATA_JOINED_BYTES_MAX: usize = 12 * 1024 * 1024;
/// Maximum size of the namespaces in one message, unless it is a single one, so that later messages on the connection
/// do not wait long.
pub const METADATA_PART_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum size of the value of a setting that is changed at run time. A log filter can be long.
pub const SETTING_VALUE_BYTES_MAX: usize = 1024;
/// Maximum size of the name of a feature.
pub const FEATURE_NAME_BYTES_MAX: usize = 32;
/// Limit for the features of a release.
pub const FEATURES_MAX: usize = 64;

const _: () = {
    assert!(METADATA_VALUE_BYTES_MAX < METADATA_NAMESPACE_BYTES_MAX);
    assert!(METADATA_NAMESPACE_BYTES_MAX < METADATA_PART_BYTES_MAX);
    assert!(METADATA_BYTES_MAX < METADATA_JOINED_BYTES_MAX && METADATA_JOINED_BYTES_MAX < FRAME_BYTES_MAX);
};

/// Limit for the rows that one listing buffers, over all parts, and so for the cost of a slow client. With more than
/// about ten thousand partitions the smallest pages of all parts exceed it.
pub const LISTING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of one page of a listing: about a thousand rows, or a millisecond of a scan.
pub const LISTING_PAGE_BYTES_MAX: u32 = 64 * 1024;
/// The smallest size for which a page is requested. Below this the request would cost more than the rows.
pub const LISTING_PAGE_BYTES_MIN: u32 = 512;
/// Limit for the rows in one page of a listing.
pub const LISTING_PAGE_ROWS_MAX: u32 = 2000;
/// Limit for the keys that are examined for one page, with or without rows. A page has a deadline of seconds, and each
/// key may need a disk seek.
pub const LISTING_PAGE_LOOKS_MAX: usize = 4000;
/// Limit for the pages of one listing that one node processes at a time. So a large ring is not asked all at once, and
/// the pool has room for other work.
pub const LISTING_PAGES_PER_NODE_MAX: usize = 8;

const _: () = {
    assert!(LISTING_PAGE_BYTES_MIN <= LISTING_PAGE_BYTES_MAX);
    assert!((LISTING_PAGE_BYTES_MAX as usize) < FRAME_BYTES_MAX);
};

/// Limit for the item changes that one turn may report, many times the number of rows that it may remove. If there are
/// more, the vnode's hash trees are built again.
pub const TURN_CHANGES_MAX: usize = 65_536;
/// Limit for the ranges that one turn may report as changed: two for each user in a chat expiry. If there are more,
/// everything counts as changed.
pub const TURN_RANGES_MAX: usize = 4096;
/// The number of leaves of a hash tree. With a million items about 250 belong to each, which must be listed to find one
/// difference.
pub const TREE_LEAVES: usize = 4096;
/// Size of the encoding buffer that a vnode keeps between two items: enough for most items, and little for a thousand
/// vnodes.
pub const FINGERPRINT_SCRATCH_BYTES_MAX: usize = 4096;
/// The number of changes that a vnode collects before it adds them to its trees: about three kilobytes.
pub const CHANGES_LATE_MAX: usize = 64;
/// Limit for the ranges that are scanned for one vnode's trees at a time. If there are more, the trees are built again,
/// which is one scan.
pub const RANGES_OWED_MAX: usize = 16;
/// Limit for the items in one step of a scan on the pool: about ten milliseconds.
pub const SCAN_STEP_ITEMS_MAX: usize = 5000;
/// Limit for the items that are scanned for one page of an item list: about fifty milliseconds of a pool thread.
pub const ENTRIES_VISITED_MAX: usize = 20_000;
/// Limit for the size of the items that are scanned for one page of an item list or in one step of a scan: some tens of
/// milliseconds. A single item may be larger.
pub const VISITED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Limit for the items in one page of an item list.
pub const ENTRIES_PAGE_MAX: usize = 4096;
/// Maximum size of one page of an item list, unless it is a single entry.
pub const ENTRIES_PAGE_BYTES_MAX: usize = 256 * 1024;
/// Limit for the items in one batch of anti-entropy. Each is merged in one turn, and all are committed together.
pub const REPAIR_BATCH_ITEMS_MAX: usize = 200;
/// Maximum size of one batch of anti-entropy, unless it is a single item. It shares a connection with requests.
pub const REPAIR_BATCH_BYTES_MAX: usize = 256 * 1024;
/// Limit for the items that one exchange sends in both directions. After that the next pair has its turn.
pub const REPAIRS_EXCHANGE_MAX: u64 = 100_000;
/// Limit for the comparisons of replicas that one node may begin at a time. Each may occupy a pool thread on both
/// sides.
pub const REPAIR_EXCHANGES_MAX: usize = 16;
/// Limit for the trees in one root comparison: about 2 KB, and 5 KB for the reply. Computing the root of a full tree
/// reads 32 KiB.
pub const ROOT_COMPARISON_TREES_MAX: usize = 256;
/// Its name in release 0.1.
#[deprecated(since = "0.1.1", note = "use ROOT_COMPARISON_TREES_MAX")]
pub const SURVEY_TREES_MAX: usize = ROOT_COMPARISON_TREES_MAX;
/// The shortest interval between two comparisons of a pair, in milliseconds. Each costs a message.
pub const REPAIR_INTERVAL_MS_MIN: u64 = 1000;
/// The longest interval, a day. Until then only reads repair differences.
pub const REPAIR_INTERVAL_MS_MAX: u64 = 86_400_000;

const _: () = {
    assert!(TREE_LEAVES == 4096);
    assert!(ENTRIES_PAGE_BYTES_MAX + STORE_KEY_BYTES_MAX < FRAME_BYTES_MAX);
    assert!(STORE_VALUE_BYTES_MAX + REPAIR_BATCH_BYTES_MAX < MESSAGE_BYTES_MAX);
    assert!(BATCH_BYTES_MAX < FRAME_BYTES_MAX && FRAME_BYTES_MAX < MESSAGE_BYTES_MAX);
    assert!(PART_BYTES < FRAME_BYTES_MAX && MESSAGE_BYTES_MAX <= PARTED_BYTES_MAX);
    assert!(PARTED_BYTES_MAX <= u32::MAX as usize && DECODED_BYTES_MAX < MESSAGE_BYTES_MAX);
    assert!(STORE_VALUE_BYTES_MAX + STORE_KEY_BYTES_MAX + BATCH_BYTES_MAX < MESSAGE_BYTES_MAX);
    assert!(RING_SIZE_DEFAULT >= RING_SIZE_MIN && RING_SIZE_DEFAULT <= RING_SIZE_MAX);
    assert!(RING_SIZE_MAX - 1 <= u16::MAX as u32);
    assert!(HANDOFF_LIMIT_DEFAULT >= 1 && HANDOFF_LIMIT_DEFAULT <= HANDOFF_LIMIT_MAX);
    assert!(N_VAL_DEFAULT <= N_VAL_MAX && N_VAL_MAX as u32 >= 1);
    assert!(ROUTING_KEY_BYTES_MAX < STORE_KEY_BYTES_MAX);
    assert!(STORE_VALUE_BYTES_MAX < MESSAGE_BYTES_MAX);
    assert!(NODE_NAME_BYTES_MAX + REASON_BYTES_MAX < HANDSHAKE_BYTES_MAX);
};
