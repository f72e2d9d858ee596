//! Creates data directories with many items quickly. The chat module merges messages into an empty in-memory vnode, and
//! the resulting rows are written directly to the disk store, once per replica. This file chooses the users; the ring
//! and the module determine where their rows are stored.

use crate::Outcome;
use crate::node::{Cluster, Programs};
use ringwork::chat::{Chat, ChatConfig, ChatItem, Content, MessageId};
use ringwork::core::clock::hybrid::{HybridTime, Stamp};
use ringwork::core::ids::{Boot, Generation, NodeId, Partition};
use ringwork::core::module::keyspace::Keyspace;
use ringwork::core::module::store::memory::MemoryStore;
use ringwork::core::module::store::{KeyspaceId, Store, TreeSlot, Write};
use ringwork::core::module::vnode::Vnode;
use ringwork::core::ring::{KeyHash, RingSize};
use ringwork::runtime::storage::engine::disk::{DiskOptions, DiskStore};
use std::collections::BTreeMap;
use std::path::Path;

/// Messages per user: one page.
pub const MESSAGES_PER_USER: u64 = 20;
const REPLICAS: u64 = 3;
/// With this many users, each of 64 partitions has a replica, except with a probability of one in a hundred million.
const USERS_OPENING_ALL: u64 = 400;
const COMMIT_WRITES: usize = 4096;
const TEXT_BYTES: usize = 100;
/// The first message's time, some day in 2026.
const BEGIN_MS: u64 = 1_780_000_000_000;

/// The number of users whose messages add up to `items` items, counting all replicas.
pub fn users_of(items: u64) -> u64 {
    items.div_ceil(REPLICAS * MESSAGES_PER_USER)
}

/// Creates the data directory of a cleanly stopped node on `host` with about `items` items. Users have the same names
/// as in `ringwork bench chat`.
pub fn fill(programs: &Programs, host: u8, directory: &Path, items: u64) -> Outcome {
    let cluster = Cluster::alone_at(host, programs, directory, &[])?;
    let size = cluster.node(0)?.get("/admin/ring")?["ring_size"].as_u64().ok_or("a ring without a size")?;
    let size = RingSize::try_from(size as u32)?;
    // Keyspaces that were not created at startup are created by their first request.
    cluster.open(USERS_OPENING_ALL)?;
    let store = cluster.data_directory(0).join("store");
    cluster.stop()?;
    let options = DiskOptions { directory: store, cache_bytes: 8 << 20 };
    let store = DiskStore::open(&options, true)?;
    let mut generations: BTreeMap<Partition, Generation> = BTreeMap::new();
    for id in store.keyspaces()? {
        if let KeyspaceId::Vnode { service, partition, generation } = id
            && service == Chat::SERVICE
        {
            let latest = generations.entry(partition).or_insert(generation);
            *latest = generation.max(*latest);
        }
    }
    let mut slots: BTreeMap<Partition, TreeSlot> = BTreeMap::new();
    for (partition, generation) in generations {
        let id = KeyspaceId::Vnode { service: Chat::SERVICE.to_owned(), partition, generation };
        slots.insert(partition, store.open(&id)?.slot);
    }
    if slots.len() != size.count() {
        return Err(format!("{} of {size} partitions have a keyspace", slots.len()).into());
    }
    let mut writes = Vec::with_capacity(COMMIT_WRITES + 64);
    for user in 0..users_of(items) {
        let name = format!("bench-{user:07}");
        let first = size.partition_of(&KeyHash::of(Chat::SERVICE, name.as_bytes()));
        for row in rows_of(&name, user)? {
            for replica in 0..REPLICAS as usize {
                let tree =
                    *slots.get(&size.clockwise(first, replica)).ok_or("a partition has no keyspace")?;
                writes.push(Write { tree, ..row.clone() });
            }
        }
        if writes.len() >= COMMIT_WRITES {
            store.commit(&mut writes)?;
        }
    }
    store.commit(&mut writes)?;
    store.sync()?;
    store.prepare_to_close();
    Ok(())
}

/// The rows that one user's messages produce in a vnode.
fn rows_of(name: &str, user: u64) -> Outcome<Vec<Write>> {
    let not_found = MemoryStore::without_crashes();
    let id = KeyspaceId::Vnode {
        service: Chat::SERVICE.to_owned(),
        partition: Partition(0),
        generation: Generation(0),
    };
    let (keyspace, host) = Keyspace::new(not_found.open(&id)?);
    let mut vnode = Chat::init(Partition(0), &ChatConfig::default(), keyspace)?;
    for number in 0..MESSAGES_PER_USER {
        let serial = user * MESSAGES_PER_USER + number;
        let time = HybridTime(HybridTime::at_ms(BEGIN_MS).0 + serial);
        let id = MessageId::from_stamp(Stamp { time, node: NodeId([7; 16]), boot: Boot(1) });
        // Pseudo-random digits, because a repeated letter would compress to almost nothing.
        let mut text = String::with_capacity(TEXT_BYTES + 16);
        let mut drawn = serial;
        while text.len() < TEXT_BYTES {
            drawn = drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            text.push_str(&format!("{:013x}", drawn >> 12));
        }
        text.truncate(TEXT_BYTES);
        let content = Content { text, from: None };
        vnode.merge(ChatItem::Message { user: name.to_owned(), id, content })?;
    }
    Ok(host.seal().writes)
}
