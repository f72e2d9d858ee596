//! Chat messages. They are indexed if an index named `chat` exists.

use super::objects::text_id;
use super::{Entry, Source, Wanted};
use crate::directory;
use ringwork_chat::{Chat, ChatItem};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_search::value::date_text;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of the index.
pub(crate) const MESSAGES_INDEX: &str = "chat";

/// The source for chat messages.
#[derive(Default)]
pub(crate) struct Messages;

impl Source for Messages {
    type Vnode = Chat;

    fn indexes(metadata: &Metadata, n_val: usize) -> BTreeMap<String, Wanted> {
        let index = directory::indexes(metadata, n_val).remove(MESSAGES_INDEX);
        let wanted = |of: directory::Index| Wanted {
            schema: of.schema_text,
            incarnation: of.entry.incarnation,
            selection: None,
        };
        index.into_iter().map(|of| (MESSAGES_INDEX.to_owned(), wanted(of))).collect()
    }

    fn entry(&mut self, _: &Arc<Metadata>, key: &[u8], item: Option<ChatItem>, _: u64) -> Option<Entry> {
        let mut entry = Entry { index: MESSAGES_INDEX.to_owned(), id: text_id(key), ..Entry::default() };
        let Some(item) = item else { return Some(entry) };
        entry.routing_key = item.user().as_bytes().to_vec();
        if let ChatItem::Mark { user, through } = &item {
            let user = user.replace('\\', "\\\\").replace('"', "\\\"");
            entry.deletes = Some(format!("user_s:\"{user}\" AND id:[* TO {through}]"));
            return Some(entry);
        }
        if let Some(content) = item.content() {
            let sent_at = date_text(i64::try_from(item.id().sent_ms()).unwrap_or_default());
            let text = json!({
                "id": item.id().to_string(), "user_s": item.user(), "message": content.text, "from_s": content.from,
                "sent_at_dt": sent_at,
            });
            entry.texts.push(text.to_string());
        }
        Some(entry)
    }
}
