//! The properties of buckets and types. They are converted from and to JSON, in which the kv module checks them.

use super::options::{ALL, ONE, QUORUM, bucket_type, count, text};
use super::{Failure, messages};
use crate::permissions::Action;
use crate::service::Riak;
use crate::store::AskedProps;
use bytes::Bytes;
use ringwork_core::routing::quorum::Count;
use ringwork_http::front::access::Caller;
use ringwork_http::front::audit;
use ringwork_http::percent::encode;
use ringwork_kv::BucketProps;
use serde_json::{Value, json};

/// The values of `repl`, in the order of their numbers.
const REPL: [&str; 4] = ["false", "realtime", "fullsync", "true"];

fn shown(props: &BucketProps) -> messages::PropsAnswer {
    let all = Value::Object(props.to_json());
    let bytes = |value: &Value| value.as_str().map(|text| Bytes::copy_from_slice(text.as_bytes()));
    let modfun = |value: &Value| {
        Some(messages::ModFun { module: bytes(&value["mod"])?, function: bytes(&value["fun"])? })
    };
    let hooks = |hooks: &[Value]| {
        hooks.iter().map(|hook| messages::Hook { modfun: modfun(hook), name: None }).collect()
    };
    let number = |name: &str| match all[name].as_str() {
        Some("one") => Some(ONE),
        Some("quorum") => Some(QUORUM),
        Some("all") => Some(ALL),
        _ => u32::try_from(all[name].as_u64()?).ok(),
    };
    let repl = props.repl.as_str().map_or_else(|| props.repl.to_string(), str::to_owned);

    let props = messages::Props {
        n_val: number("n_val"),
        allow_mult: Some(props.allow_mult),
        last_write_wins: Some(props.last_write_wins),
        precommit: hooks(&props.precommit),
        has_precommit: Some(true),
        postcommit: hooks(&props.postcommit),
        has_postcommit: Some(true),
        chash_keyfun: modfun(&all["chash_keyfun"]),
        linkfun: modfun(&all["linkfun"]),
        old_vclock: number("old_vclock"),
        young_vclock: number("young_vclock"),
        big_vclock: number("big_vclock"),
        small_vclock: number("small_vclock"),
        pr: number("pr"),
        r: number("r"),
        w: number("w"),
        pw: number("pw"),
        dw: number("dw"),
        rw: number("rw"),
        basic_quorum: Some(props.basic_quorum),
        notfound_ok: Some(props.notfound_ok),
        backend: None,
        search: Some(props.search),
        repl: Some(REPL.iter().position(|word| *word == repl).unwrap_or(REPL.len() - 1) as i32),
        search_index: bytes(&all["search_index"]),
        datatype: bytes(&all["datatype"]),
        consistent: None,
        write_once: Some(props.write_once),
        hll_precision: number("hll_precision"),
    };
    messages::PropsAnswer { props: Some(props) }
}

pub(super) fn asked(sent: Option<messages::Props>) -> AskedProps {
    let sent = sent.unwrap_or_default();
    let word = |bytes: &Bytes| json!(String::from_utf8_lossy(bytes));
    let modfun = |of: &messages::ModFun| json!({ "mod": word(&of.module), "fun": word(&of.function) });
    let hooks = |hooks: &[messages::Hook], is_given: bool| {
        let hook = |hook: &messages::Hook| {
            hook.modfun.as_ref().map_or_else(|| json!({ "name": hook.name.as_ref().map(word) }), modfun)
        };
        (is_given || !hooks.is_empty()).then(|| hooks.iter().map(hook).collect::<Value>())
    };
    let quorum = |given| {
        count(given).map(|count| match count {
            Count::Exactly(number) => json!(number),
            Count::One => json!("one"),
            Count::Quorum => json!("quorum"),
            Count::All => json!("all"),
        })
    };

    let all = [
        ("n_val", sent.n_val.map(Value::from)),
        ("allow_mult", sent.allow_mult.map(Value::from)),
        ("last_write_wins", sent.last_write_wins.map(Value::from)),
        ("precommit", hooks(&sent.precommit, sent.has_precommit())),
        ("postcommit", hooks(&sent.postcommit, sent.has_postcommit())),
        ("chash_keyfun", sent.chash_keyfun.as_ref().map(modfun)),
        ("linkfun", sent.linkfun.as_ref().map(modfun)),
        ("old_vclock", sent.old_vclock.map(Value::from)),
        ("young_vclock", sent.young_vclock.map(Value::from)),
        ("big_vclock", sent.big_vclock.map(Value::from)),
        ("small_vclock", sent.small_vclock.map(Value::from)),
        ("pr", quorum(sent.pr)),
        ("r", quorum(sent.r)),
        ("w", quorum(sent.w)),
        ("pw", quorum(sent.pw)),
        ("dw", quorum(sent.dw)),
        ("rw", quorum(sent.rw)),
        ("basic_quorum", sent.basic_quorum.map(Value::from)),
        ("notfound_ok", sent.notfound_ok.map(Value::from)),
        ("backend", sent.backend.as_ref().map(word)),
        ("search", sent.search.map(Value::from)),
        (
            "repl",
            sent.repl.map(|number| json!(usize::try_from(number).ok().and_then(|number| REPL.get(number)))),
        ),
        ("search_index", sent.search_index.as_ref().map(word)),
        ("datatype", sent.datatype.as_ref().map(word)),
        ("consistent", sent.consistent.map(Value::from)),
        ("write_once", sent.write_once.map(Value::from)),
        ("hll_precision", sent.hll_precision.map(Value::from)),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

/// The route that does the same, for the audit log.
fn route(of: &str, bucket: Option<&[u8]>) -> String {
    let bucket = bucket.map(|bucket| format!("/buckets/{}", encode(bucket))).unwrap_or_default();
    format!("/types/{}{bucket}/props", encode(of.as_bytes()))
}

pub(super) fn of_bucket(
    riak: &Riak,
    caller: &Caller,
    sent: messages::Bucket,
) -> Result<messages::PropsAnswer, Failure> {
    let of = bucket_type(&sent.bucket_type)?;
    caller.require(|| Action::GetBucket.on_bucket(of, &sent.bucket))?;
    Ok(shown(&riak.store.bucket_props(of, &sent.bucket)?))
}

pub(super) async fn set_bucket(
    riak: &Riak,
    caller: &Caller,
    sent: messages::SetBucket,
) -> Result<(), Failure> {
    let (of, asked) = (bucket_type(&sent.bucket_type)?, asked(sent.props));
    caller.require(|| Action::SetBucket.on_bucket(of, &sent.bucket))?;
    riak.check_index_access(caller, of, Some(&sent.bucket), &asked)?;

    let change = json!({ "props": asked }).to_string();
    riak.store.set_bucket_props(of, &sent.bucket, asked).await?;
    audit::log_as(caller, "PUT", &route(of, Some(&sent.bucket)), &change);
    Ok(())
}

pub(super) async fn reset_bucket(
    riak: &Riak,
    caller: &Caller,
    sent: messages::Bucket,
) -> Result<(), Failure> {
    let of = bucket_type(&sent.bucket_type)?;
    caller.require(|| Action::SetBucket.on_bucket(of, &sent.bucket))?;
    riak.store.reset_bucket_props(of, &sent.bucket).await?;
    audit::log_as(caller, "DELETE", &route(of, Some(&sent.bucket)), "");
    Ok(())
}

pub(super) fn of_type(
    riak: &Riak,
    caller: &Caller,
    sent: messages::BucketType,
) -> Result<messages::PropsAnswer, Failure> {
    let name = Some(sent.name);
    let of = bucket_type(&name)?;
    caller.require(|| Action::GetType.on_type(of))?;
    let props = riak
        .store
        .type_props(of)
        .map_err(|_| Failure::invalid(format!("Invalid bucket type: <<{of:?}>>")))?;
    Ok(shown(&props))
}

pub(super) async fn set_type(
    riak: &Riak,
    caller: &Caller,
    sent: messages::BucketType,
) -> Result<(), Failure> {
    let (of, asked) = (text("the bucket type", &sent.name)?, asked(sent.props));
    caller.require(|| Action::SetType.on_type(of))?;
    riak.check_index_access(caller, of, None, &asked)?;

    let change = json!({ "props": asked }).to_string();
    riak.store.update_type(of, asked).await?;
    audit::log_as(caller, "PUT", &route(of, None), &change);
    Ok(())
}
