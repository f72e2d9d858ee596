//! Chat in backups and exports: the items of one user, and a message as a line of JSON.

use crate::settings::ChatSettings;
use actix_web::web::Bytes;
use awc::http::Method;
use ringwork_chat::recovery::Logs;
use ringwork_chat::{ChatItem, IdempotencyKey, MessageId, user_prefix, validate_user};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::recovery;
use ringwork_replication::Limit;
use ringwork_server::command::client::percent_encode;
use ringwork_server::declare;
use ringwork_server::operate::backup::{Exporter, ImportRequest, Portable, Restorable, joined};
use ringwork_server::operate::replication::Linkable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

declare!(
    Restorable::new("user", "chat", |user, _| {
        validate_user(user).map_err(|error| error.to_string())?;
        Ok((user_prefix(user), Vec::new()))
    })
    .recovered_by(|part| recovery::begin(Logs::new(part.goal), part.saved))
);
declare!(Portable::new("chat", exporter, request).with_deletions(deletion));
declare!(Linkable::new("chat").with_limits(|settings| {
    let ChatSettings { text_bytes_max, retention, .. } = settings.section();
    let age_s = retention.age.limit().map_or(u64::MAX, |age| age.duration().as_secs());
    let count = if retention.count == 0 { u64::MAX } else { retention.count };
    vec![
        Limit::new("chat.retention.age", age_s, retention.age).deleting(),
        Limit::new("chat.retention.count", count, retention.count).deleting(),
        Limit::new("chat.text_bytes_max", text_bytes_max.bytes_usize() as u64, text_bytes_max),
    ]
}));

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    user: String,
    id: Option<String>,
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
}

fn exporter(_: Metadata) -> Exporter {
    // A user's delete mark comes first. A replica that has missed it still has the messages.
    let mut mark: Option<(String, MessageId)> = None;
    Box::new(move |copies| {
        let item: ChatItem = joined(copies)?;
        if let ChatItem::Mark { user, through } = item {
            mark = Some((user, through));
            return Ok(Vec::new());
        }

        let is_deleted =
            mark.as_ref().is_some_and(|(user, through)| user == item.user() && item.id() <= *through);
        let line = item.content().filter(|_| !is_deleted).map(|content| Line {
            user: item.user().to_owned(),
            id: Some(item.id().to_string()),
            text: content.text.clone(),
            from: content.from.clone(),
        });
        Ok(line.iter().map(|line| json!(line)).collect())
    })
}

fn deletion(copies: &[Bytes]) -> Result<Option<Value>, String> {
    let item: ChatItem = joined(copies)?;
    let field = if matches!(item, ChatItem::Mark { .. }) { "through" } else { "id" };
    Ok(Some(json!({ "user": item.user(), field: item.id().to_string() })))
}

fn request(line: Value) -> Result<ImportRequest, String> {
    let Line { user, id, text, from } = serde_json::from_value(line).map_err(|error| error.to_string())?;
    ringwork_chat::limits::validate_user(&user).map_err(|error| error.to_string())?;
    let id = id.map(|id| id.parse::<MessageId>()).transpose().map_err(|error| format!("id: {error}"))?;

    let key = id.map(IdempotencyKey::text_for);
    let route = (Method::POST, format!("/chat/users/{}/messages", percent_encode(&user)));
    let body = json!({ "text": text, "from": from }).to_string().into();
    let mut request = ImportRequest::new(route, key.clone().unwrap_or_default(), "application/json", body);
    let message = json!({ "user": user, "text": text, "from": from, "idempotency_key": key });
    request.allow_batch("/chat/messages", Some("messages"), &message);
    key.into_iter().for_each(|key| request.add_header("idempotency-key", key));
    Ok(request)
}
