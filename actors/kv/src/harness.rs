//! The test harness of this crate: core's, with the commands that most tests run.

use crate::command::{KvCommand, KvReply, Put, PutReply, Stored};
use crate::condition::Conditions;
use crate::content::Content;
use crate::kv::{Kv, KvConfig};
use crate::name::ObjectName;
use crate::object::{Conflicts, Object};
use crate::props::PutRules;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::module::testing::harness::TestHarness;
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

pub(crate) struct Harness(TestHarness<Kv>);

impl Deref for Harness {
    type Target = TestHarness<Kv>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Harness {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

pub(crate) fn name(key: &str) -> ObjectName {
    ObjectName::new("default", b"b", key.as_bytes()).unwrap()
}

pub(crate) fn put(key: &str, value: &str) -> Put {
    Put {
        name: name(key),
        content: Content::of(value),
        seen: CausalContext::new(),
        read: None,
        conditions: Conditions::default(),
        rules: PutRules { conflicts: Conflicts::Siblings },
        return_object: true,
    }
}

pub(crate) fn delete(key: &str, seen: CausalContext) -> Put {
    Put { content: Content::tombstone(), seen, ..put(key, "") }
}

/// The values of an object, with `None` for tombstones.
pub(crate) fn values(object: &Object) -> BTreeSet<Option<String>> {
    let shown =
        |content: &Content| (!content.deleted).then(|| String::from_utf8(content.value.to_vec()).unwrap());
    object.siblings().map(|sibling| shown(sibling.content)).collect()
}

pub(crate) fn some(values: &[&str]) -> BTreeSet<Option<String>> {
    values.iter().map(|value| Some((*value).to_owned())).collect()
}

impl Harness {
    /// A vnode that also does updates which another one was asked for, as those of earlier releases do.
    pub(crate) fn repeating(replica_id: u8) -> Self {
        let mut harness = Self::with(KvConfig::default(), replica_id);
        harness.vnode.repeats_updates = true;
        harness
    }

    pub(crate) fn new() -> Self {
        Self::with(KvConfig::default(), 1)
    }

    pub(crate) fn with(config: KvConfig, replica: u8) -> Self {
        Self(TestHarness::new(config, replica))
    }

    pub(crate) fn put(&mut self, put: Put) -> PutReply {
        match self.try_run(KvCommand::Put(Box::new(put))).unwrap() {
            Some(KvReply::Put(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Runs a write that must be stored.
    pub(crate) fn stored(&mut self, put: Put) -> Stored {
        match self.put(put) {
            PutReply::Stored(stored) => stored,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn get(&mut self, key: &str) -> Object {
        match self.try_run(KvCommand::Get(name(key))).unwrap() {
            Some(KvReply::Object(item)) => item.map(|item| item.object).unwrap_or_default(),
            other => panic!("{other:?}"),
        }
    }

    /// Replaces the row of an object without the vnode's knowledge.
    pub(crate) fn spoil(&mut self, key: &str, row: &'static [u8]) {
        self.vnode.store.put(name(key).bytes().to_vec(), row);
        self.end_turn();
    }
}
