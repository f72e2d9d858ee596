//! What clients do at a node. Each key is written once, so its value is known.

use ringwork::entities::*;
use ringwork_chat::{Chat, ChatCommand, ChatItem, ChatReply, MessageId, PageQuery};
use ringwork_core::routing::quorum::Verdict;
use ringwork_kv::index::IndexQuery;
use ringwork_kv::{Content, IndexEntry, Kv, ObjectName};
use ringwork_kv_service::store::{KvStore, Paging, PutRequest, Request};
use ringwork_runtime::node::{Node, NodeBuilder};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(20);
const PAGE: usize = 1000;

pub(crate) type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Note {
    text: String,
}

#[ringwork::entity("notes")]
impl Note {
    /// A call that is carried out twice shows in the text.
    pub(crate) fn append(&mut self, text: String) {
        self.text += &text;
    }

    pub(crate) fn text(&self) -> String {
        self.text.clone()
    }

    #[index]
    pub(crate) fn by_length(&self) -> u64 {
        self.text.len() as u64
    }
}

pub(crate) fn modules(node: NodeBuilder) -> NodeBuilder {
    node.service::<Chat>(Default::default()).service::<Kv>(Default::default()).entity::<Note>()
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    Chat,
    Kv,
    Entity,
}

pub(crate) const KINDS: [Kind; 3] = [Kind::Chat, Kind::Kv, Kind::Entity];

#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) kind: Kind,
    pub(crate) key: String,
    pub(crate) bytes: usize,
}

impl Record {
    pub(crate) fn text(&self) -> String {
        self.key.clone() + &"x".repeat(self.bytes - self.key.len())
    }
}

pub(crate) struct Client {
    chat: ringwork_runtime::request::Service<Chat>,
    kv: KvStore,
    pub(crate) notes: Entities<Note>,
}

impl Client {
    pub(crate) fn of(node: &Node) -> Self {
        let kv = KvStore::new(node.service().unwrap());
        Self { chat: node.service().unwrap(), kv, notes: Entities::of(node).unwrap() }
    }

    pub(crate) async fn write(&self, record: &Record) -> Outcome<()> {
        let (key, text) = (&record.key, record.text());
        match record.kind {
            Kind::Chat => {
                let id = MessageId::from_stamp(self.chat.core().node.stamp_above(Default::default()));
                let content = ringwork_chat::Content { text, from: None };
                let item = ChatItem::Message { user: key.clone(), id, content };
                match self.chat.key(key.as_bytes()).merge(item).await?.verdict {
                    Verdict::Done => Ok(()),
                    other => Err(format!("{other:?}").into()),
                }
            }
            Kind::Kv => {
                let (name, props) = (
                    ObjectName::new("default", b"b", key.as_bytes())?,
                    self.kv.bucket_props("default", b"b")?,
                );
                let mut content = Content::of(text.as_str());
                content.indexes.insert(IndexEntry::parse("kind_bin", b"note")?);
                Ok(self.kv.put(&Request::new(&name, &props), PutRequest::of(content)).await.map(drop)?)
            }
            Kind::Entity => Ok(self.notes.at(key).append(text).await?),
        }
    }

    /// The text, and whether the answer is marked as degraded.
    pub(crate) async fn read(&self, Record { kind, key, .. }: &Record) -> Outcome<(String, bool)> {
        match kind {
            Kind::Chat => {
                let query =
                    PageQuery { user: key.clone(), after: None, before: None, limit: 20, backward: false };
                match self
                    .chat
                    .key(key.as_bytes())
                    .read(ChatCommand::Page(query))
                    .await?
                    .map(|read| (read.reply, read.degraded))
                {
                    Ok((ChatReply::Page(page), degraded)) => Ok((
                        page.items.iter().filter_map(|it| Some(&*it.content()?.text)).collect(),
                        degraded,
                    )),
                    other => Err(format!("{other:?}").into()),
                }
            }
            Kind::Kv => {
                let (name, props) = (
                    ObjectName::new("default", b"b", key.as_bytes())?,
                    self.kv.bucket_props("default", b"b")?,
                );
                let got = self.kv.get(&Request::new(&name, &props)).await?;
                let text =
                    got.object.siblings().map(|it| String::from_utf8_lossy(&it.content.value)).collect();
                Ok((text, got.degraded))
            }
            Kind::Entity => Ok((self.notes.at(key).text().await?, false)),
        }
    }

    /// The first keys in the index of kv or of the entity.
    pub(crate) async fn query(&self, kind: Kind, most: usize) -> Outcome<Vec<String>> {
        let mut keys = Vec::new();
        if kind == Kind::Kv {
            let mut paging = Paging::default();
            paging.results_max = Some(most);
            let mut matches =
                self.kv.query(IndexQuery::exact("default", b"b", "kind_bin", b"note")?, &paging, WITHIN)?;
            while let Some(entries) = matches.next().await? {
                keys.extend(entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned()));
            }
            return Ok(keys);
        }

        let mut cursor = None;
        loop {
            let page = self.notes.index().by_length().take(most.min(PAGE)).after(cursor).await?;
            keys.extend(page.entries.into_iter().map(|entry| entry.key));
            cursor = page.next;
            if cursor.is_none() || keys.len() >= most {
                return Ok(keys);
            }
        }
    }
}
