//! Gets, puts and deletes objects.

use super::options::{Target, count, given, number, text, write_counts};
use super::{Failure, Frame, messages};
use crate::permissions::Action;
use crate::service::Riak;
use crate::store::{KvFailure, PutRequest};
use bytes::Bytes;
use ringwork_http::front::access::Caller;
use ringwork_kv::{
    Blob, ConditionFailure, Conditions, Content, IndexEntry, Link, Object, PutRefusal, Quorums, Sibling,
    SyncOnWrite, Tags,
};

pub(super) fn content_of(sent: messages::Content) -> Result<Content, Failure> {
    if sent.deleted == Some(true) {
        return Err(Failure::invalid("a put cannot store a tombstone; delete the object"));
    }

    let optional = |what, field| given(field).map(|bytes| text(what, bytes).map(str::to_owned)).transpose();
    let mut content = Content::of(Blob(sent.value.clone()));
    content.content_type = optional("the content type", &sent.content_type)?.unwrap_or(content.content_type);
    content.charset = optional("the charset", &sent.charset)?;
    content.content_encoding = optional("the content encoding", &sent.content_encoding)?;

    for messages::Pair { key, value } in &sent.metadata {
        let (name, value) =
            (text("a name of metadata", key)?, text("metadata", given(value).unwrap_or_default())?);
        if content.metadata.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(Failure::invalid("a name of metadata is given twice"));
        }
    }
    for messages::Pair { key, value } in &sent.indexes {
        content
            .indexes
            .insert(IndexEntry::parse(text("the name of an index", key)?, given(value).unwrap_or_default())?);
    }
    for messages::Link { bucket, key, tag } in sent.links {
        content.links.push(Link {
            bucket: Blob(bucket),
            key: Blob(key),
            tag: text("a link's tag", &tag)?.to_owned(),
        });
    }
    Ok(content)
}

fn shown(sibling: Sibling<'_>, has_value: bool) -> messages::Content {
    let (content, bytes) = (sibling.content, |text: &str| Bytes::copy_from_slice(text.as_bytes()));
    let pair = |key, value| messages::Pair { key: bytes(key), value: Some(value) };
    let link = |link: &Link| messages::Link {
        bucket: link.bucket.0.clone(),
        key: link.key.0.clone(),
        tag: bytes(&link.tag),
    };
    let modified_ms = content.modified.milliseconds();
    messages::Content {
        value: if has_value && !content.deleted { content.value.0.clone() } else { Bytes::new() },
        content_type: (!content.deleted).then(|| bytes(&content.content_type)),
        charset: content.charset.as_deref().map(bytes),
        content_encoding: content.content_encoding.as_deref().map(bytes),
        vtag: Some(sibling.vtag().into()),
        links: content.links.iter().map(link).collect(),
        modified_s: u32::try_from(modified_ms / 1000).ok(),
        modified_us: Some((modified_ms % 1000) as u32 * 1000),
        metadata: content.user_metadata().map(|(name, value)| pair(name, bytes(value))).collect(),
        indexes: content.indexes.iter().map(|entry| pair(&entry.field, entry.term.text().into())).collect(),
        deleted: content.deleted.then_some(true),
    }
}

fn contents(object: &Object, has_values: bool) -> Vec<messages::Content> {
    object.sorted_siblings().map(|sibling| shown(sibling, has_values)).collect()
}

pub(super) async fn get(
    riak: &Riak,
    caller: &Caller,
    get: messages::Get,
) -> Result<messages::GetAnswer, Failure> {
    let target = Target::of(riak, caller, Action::Get, &get.bucket_type, &get.bucket, &get.key)?;
    let quorums = Quorums {
        r: count(get.r),
        pr: count(get.pr),
        n_val: number(get.n_val),
        node_confirms: number(get.node_confirms),
        basic_quorum: get.basic_quorum,
        notfound_ok: get.notfound_ok,
        sloppy: get.sloppy_quorum,
        ..Quorums::default()
    };
    // A context from elsewhere is not the current one.
    let (request, known) =
        (target.request(quorums, get.timeout), target.seen(&get.if_modified).ok().flatten());
    let object = riak.store.get(&request).await.map_err(|failure| target.failure(failure))?.object;

    let (mut answer, context) = (messages::GetAnswer::default(), object.context());
    if object.is_dead() {
        answer.vclock = (get.deleted_vclock() && !object.is_empty()).then(|| target.shown(&context));
    } else if known.is_some_and(|known| known == context) {
        answer.unchanged = Some(true);
    } else {
        (answer.contents, answer.vclock) = (contents(&object, !get.head()), Some(target.shown(&context)));
    }
    Ok(answer)
}

fn quorums_of(put: &messages::Put) -> Result<Quorums, Failure> {
    let sync_on_write = match given(&put.sync_on_write) {
        None | Some(b"default") => None,
        Some(b"backend") => Some(SyncOnWrite::Backend),
        Some(b"one") => Some(SyncOnWrite::One),
        Some(b"all") => Some(SyncOnWrite::All),
        Some(_) => return Err(Failure::invalid("sync_on_write is backend, one or all")),
    };
    Ok(Quorums {
        pw: count(put.pw),
        n_val: number(put.n_val),
        node_confirms: number(put.node_confirms),
        sloppy: put.sloppy_quorum,
        sync_on_write,
        ..write_counts(put.w, put.dw)
    })
}

pub(super) async fn put(riak: &Riak, caller: &Caller, mut put: messages::Put) -> Result<Frame, Failure> {
    let new_key = put.key.is_none().then(|| Bytes::from(riak.store.new_key(None)));
    let key = new_key.as_deref().or(put.key.as_deref()).unwrap_or_default();
    let target = Target::of(riak, caller, Action::Put, &put.bucket_type, &put.bucket, key)?;
    if put.asis() {
        return Err(Failure::invalid("asis is not supported: a put always makes a new version"));
    }

    let content = content_of(put.content.take().ok_or_else(|| Failure::invalid("a put needs a content"))?)?;
    riak.check_value(&target.name, &target.props, &content)?;
    let seen = if new_key.is_some() { None } else { target.seen(&put.vclock)? }.unwrap_or_default();
    let conditions = Conditions {
        if_none_match: put.if_none_match().then_some(Tags::Any),
        if_match: put.if_not_modified().then_some(Tags::Any),
        if_not_modified: put.if_not_modified().then(|| seen.clone()),
        ..Conditions::default()
    };

    let (request, return_object) =
        (target.request(quorums_of(&put)?, put.timeout), put.return_body() || put.return_head());
    let done = match riak.store.put(&request, PutRequest { content, seen, conditions, return_object }).await {
        Ok(done) => done,
        // Riak tells an object that is missing from one that was modified.
        Err(KvFailure::Declined(PutRefusal::Condition(
            ConditionFailure::Match | ConditionFailure::Modified,
        ))) if Box::pin(riak.store.head(&request)).await.is_ok_and(|found| found.outline.is_dead()) => {
            return Err(Failure::invalid("notfound"));
        }
        Err(failure) => return Err(target.failure(failure)),
    };

    let bare = messages::PutAnswer { key: new_key, ..Default::default() };
    let Some(object) = done.stored.object.filter(|_| return_object) else {
        return Frame::of(riak, 12, &bare);
    };
    let (contents, vclock) = (contents(&object, !put.return_head()), Some(target.shown(&object.context())));
    Frame::of_write(riak, 12, &messages::PutAnswer { contents, vclock, ..bare.clone() }, &bare)
}

/// As in Riak, deleting a missing object succeeds.
pub(super) async fn delete(riak: &Riak, caller: &Caller, delete: messages::Delete) -> Result<(), Failure> {
    let target = Target::of(riak, caller, Action::Delete, &delete.bucket_type, &delete.bucket, &delete.key)?;
    let quorums = Quorums {
        rw: count(delete.rw),
        r: count(delete.r),
        pr: count(delete.pr),
        pw: count(delete.pw),
        n_val: number(delete.n_val),
        sloppy: delete.sloppy_quorum,
        ..write_counts(delete.w, delete.dw)
    };
    let (request, seen) = (target.request(quorums, delete.timeout), target.seen(&delete.vclock)?);
    riak.store
        .delete(&request, seen, Conditions::default())
        .await
        .map(drop)
        .map_err(|failure| target.failure(failure))
}

pub(super) fn preflist(
    riak: &Riak,
    caller: &Caller,
    get: messages::GetPreflist,
) -> Result<messages::Preflist, Failure> {
    let target = Target::of(riak, caller, Action::Preflist, &get.bucket_type, &get.bucket, &get.key)?;
    let replicas =
        riak.preflist(&target.name, &target.props).into_iter().map(|(partition, node, primary)| {
            messages::Replica { partition: partition.into(), node: node.to_string().into(), primary }
        });
    Ok(messages::Preflist { replicas: replicas.collect() })
}
