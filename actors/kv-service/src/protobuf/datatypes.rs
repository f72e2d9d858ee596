//! Reads and updates data types, and the counters of Riak 1.4.

use super::options::{Target, count, number, write_counts};
use super::{Failure, Frame, messages};
use crate::permissions::Action;
use crate::service::Riak;
use crate::store::{Fetched, KvFailure, UpdateRequest};
use bytes::Bytes;
use ringwork_http::front::access::Caller;
use ringwork_kv::datatype::{Change, Field, FieldType, Update, Value};
use ringwork_kv::{Blob, Conflicts, DEFAULT_TYPE, Datatype, Object, Quorums};

/// In the order of their numbers, from 1.
const DATATYPES: [Datatype; 5] =
    [Datatype::Counter, Datatype::Set, Datatype::Map, Datatype::HyperLogLog, Datatype::GrowOnlySet];

fn increment(sent: messages::Amount) -> Update {
    Update::Increment(sent.amount.unwrap_or(1))
}

fn members(sent: messages::Members) -> Update {
    Update::Members {
        add: sent.add.into_iter().map(Blob).collect(),
        remove: sent.remove.into_iter().map(Blob).collect(),
    }
}

fn field_of(sent: Option<messages::Field>) -> Result<Field, Failure> {
    let field = sent.and_then(|sent| Some(Field::new(Blob(sent.name), FieldType::numbered(sent.kind)?)));
    field.ok_or_else(|| Failure::invalid("a field needs a name, and a type from 1 to 5"))
}

fn fields(sent: messages::Fields) -> Result<Update, Failure> {
    let update = |sent: messages::FieldUpdate| {
        let field = field_of(sent.field)?;
        let update = match field.kind {
            FieldType::Counter => sent.counter.map(increment),
            FieldType::Set => sent.set.map(members),
            FieldType::Register => sent.register.map(|value| Update::Assign(Blob(value))),
            FieldType::Flag => {
                sent.flag.filter(|flag| (1..=2).contains(flag)).map(|flag| Update::Flag(flag == 1))
            }
            _ => sent.map.map(fields).transpose()?,
        };
        let update = update
            .ok_or_else(|| Failure::invalid(format!("a {} needs an update of its type", field.kind.word())));
        Ok((field, update?))
    };
    Ok(Update::Fields {
        update: sent.update.into_iter().map(update).collect::<Result<_, Failure>>()?,
        remove: sent.remove.into_iter().map(|field| field_of(Some(field))).collect::<Result<_, _>>()?,
    })
}

/// The update, and the data type that it is meant for.
pub(super) fn update_of(sent: messages::Operation) -> Result<(Datatype, Update), Failure> {
    let map = sent.map.map(fields).transpose()?;
    let updates = [
        sent.counter.map(increment),
        sent.set.map(members),
        map,
        sent.hll.map(members),
        sent.gset.map(members),
    ];
    let mut given =
        DATATYPES.into_iter().zip(updates).filter_map(|(datatype, update)| Some((datatype, update?)));
    given
        .next()
        .filter(|_| given.next().is_none())
        .ok_or_else(|| Failure::invalid("an update needs exactly one operation"))
}

fn sum(sum: i128) -> Result<i64, Failure> {
    i64::try_from(sum).map_err(|_| Failure::invalid(format!("the counter is {sum}, which exceeds 64 bits")))
}

fn entry(field: Option<Field>, value: Value) -> Result<messages::Entry, Failure> {
    let field = field.map(|field| messages::Field { name: field.name.0, kind: field.kind as i32 });
    let mut shown = messages::Entry { field, ..Default::default() };
    match value {
        Value::Counter(counted) => shown.counter = Some(sum(counted)?),
        Value::Set(members) => shown.set = members.into_iter().map(|member| member.0).collect(),
        Value::Register(value) => shown.register = Some(value.0),
        Value::Flag(is_enabled) => shown.flag = Some(is_enabled),
        Value::Map(fields) => {
            shown.map = fields
                .into_iter()
                .map(|(field, value)| entry(Some(field), value))
                .collect::<Result<_, _>>()?;
        }
        _ => {}
    }
    Ok(shown)
}

/// The value, and the context if the client wants and needs it.
fn shown(
    target: &Target,
    fetched: Fetched,
    include_context: Option<bool>,
) -> Result<(Option<messages::TypedValue>, Option<Bytes>), Failure> {
    let (Some(value), Some(datatype)) = (fetched.value, target.props.datatype) else {
        return Ok((None, None));
    };
    let hll = if let Value::Estimate(count) = value { Some(count) } else { None };
    let messages::Entry { counter, set, map, .. } = entry(None, value)?;
    let (set, gset) = if datatype == Datatype::GrowOnlySet { (Vec::new(), set) } else { (set, Vec::new()) };

    let context =
        (datatype.has_context() && include_context != Some(false)).then(|| target.shown(&fetched.context));
    Ok((Some(messages::TypedValue { counter, set, map, hll, gset }), context))
}

/// In the type `default`, the messages for data types reach the counters of Riak 1.4.
fn with_old_counters(mut target: Target) -> Result<Target, Failure> {
    if target.name.bucket_type() == DEFAULT_TYPE {
        // With a data type, every bucket would count as one that keeps siblings.
        if target.props.conflicts() != Conflicts::Siblings {
            return Err(KvFailure::NeedsSiblings.into());
        }
        target.props.datatype.get_or_insert(Datatype::Counter);
    }
    Ok(target)
}

pub(super) async fn fetch(
    riak: &Riak,
    caller: &Caller,
    fetch: messages::Fetch,
) -> Result<messages::FetchAnswer, Failure> {
    let target = Target::of(riak, caller, Action::Get, &fetch.bucket_type, &fetch.bucket, &fetch.key)
        .and_then(with_old_counters)?;
    let quorums = Quorums {
        r: count(fetch.r),
        pr: count(fetch.pr),
        n_val: number(fetch.n_val),
        node_confirms: number(fetch.node_confirms),
        basic_quorum: fetch.basic_quorum,
        notfound_ok: fetch.notfound_ok,
        sloppy: fetch.sloppy_quorum,
        ..Quorums::default()
    };
    let fetched =
        riak.store.fetch(&target.request(quorums, fetch.timeout)).await.map_err(|of| target.failure(of))?;

    let (value, context) = shown(&target, fetched, fetch.include_context)?;
    let numbered = (1..).zip(DATATYPES).find(|(_, datatype)| Some(*datatype) == target.props.datatype);
    Ok(messages::FetchAnswer { context, datatype: numbered.map_or(0, |(number, _)| number), value })
}

pub(super) async fn update(
    riak: &Riak,
    caller: &Caller,
    mut sent: messages::Update,
) -> Result<Frame, Failure> {
    let new_key = sent.key.is_none().then(|| Bytes::from(riak.store.new_key(None)));
    let key = new_key.as_deref().or(sent.key.as_deref()).unwrap_or_default();
    let target = Target::of(riak, caller, Action::Put, &sent.bucket_type, &sent.bucket, key)
        .and_then(with_old_counters)?;

    let (meant, update) = update_of(sent.operation.take().unwrap_or_default())?;
    let datatype = target.props.datatype.ok_or(KvFailure::NoDatatype)?;
    if meant != datatype {
        return Err(Change::mismatch(meant.word(), datatype).into());
    }
    let mut update = UpdateRequest::of(update);
    (update.seen, update.return_value) = (target.seen(&sent.context)?, sent.return_body());
    update.adds_first = true;

    let quorums = Quorums {
        pw: count(sent.pw),
        n_val: number(sent.n_val),
        node_confirms: number(sent.node_confirms),
        sloppy: sent.sloppy_quorum,
        ..write_counts(sent.w, sent.dw)
    };
    let done = riak
        .store
        .update(&target.request(quorums, sent.timeout), update)
        .await
        .map_err(|of| target.failure(of))?;

    let shown = done.fetched.and_then(|fetched| shown(&target, fetched, sent.include_context).ok());
    let (value, context) = shown.unwrap_or_default();
    let messages::TypedValue { counter, set, map, hll, gset } = value.unwrap_or_default();
    let bare = messages::UpdateAnswer { key: new_key.clone(), ..Default::default() };
    Frame::of_write(
        riak,
        83,
        &messages::UpdateAnswer { key: new_key, context, counter, set, map, hll, gset },
        &bare,
    )
}

fn amount(object: &Object) -> Result<messages::Amount, Failure> {
    let amount = match Datatype::Counter.value_of(object).map_err(KvFailure::from)? {
        Some(Value::Counter(counted)) => Some(sum(counted)?),
        _ => None,
    };
    Ok(messages::Amount { amount })
}

pub(super) async fn counter(
    riak: &Riak,
    caller: &Caller,
    get: messages::GetCounter,
) -> Result<messages::Amount, Failure> {
    let target = Target::of(riak, caller, Action::Get, &None, &get.bucket, &get.key)?;
    let (basic_quorum, notfound_ok) = (get.basic_quorum, get.notfound_ok);
    let quorums = Quorums {
        r: count(get.r),
        pr: count(get.pr),
        node_confirms: number(get.node_confirms),
        basic_quorum,
        notfound_ok,
        ..Quorums::default()
    };
    amount(&riak.store.get(&target.request(quorums, None)).await.map_err(|of| target.failure(of))?.object)
}

pub(super) async fn add_to_counter(
    riak: &Riak,
    caller: &Caller,
    add: messages::AddToCounter,
) -> Result<messages::Amount, Failure> {
    let target = Target::of(riak, caller, Action::Put, &None, &add.bucket, &add.key)?;
    let quorums = Quorums {
        pw: count(add.pw),
        node_confirms: number(add.node_confirms),
        ..write_counts(add.w, add.dw)
    };
    let (request, begun) = (target.request(quorums, None), riak.store.now());
    let done = riak.store.count(&request, add.amount).await.map_err(|of| target.failure(of))?;

    let Some(own) = done.stored.object.filter(|_| add.return_value()) else { return Ok(Default::default()) };
    Ok(amount(&riak.store.with_earlier_writes(&request, own, begun).await.0).unwrap_or_default())
}
