//! Updates and values of data types in Riak's JSON. A field of a map is written as its name, `_` and its type.

use super::{Field, FieldType, Update, Value};
use crate::Blob;
use crate::limits::{KvInputError, quoted};
use crate::props::Datatype;
use serde_json::{Map, Value as Json, json};

fn expected(kind: FieldType) -> &'static str {
    match kind {
        FieldType::Counter => r#"a whole number, {"increment": N} or {"decrement": N}"#,
        FieldType::Set => r#"{"add": TEXT}, {"add_all": [TEXT]}, {"remove": TEXT} or {"remove_all": [TEXT]}"#,
        FieldType::Register => r#"a text, or {"assign": TEXT}"#,
        FieldType::Flag => r#""enable" or "disable""#,
        FieldType::Map => r#"{"update": {"NAME_TYPE": UPDATE}} or {"remove": ["NAME_TYPE"]}"#,
    }
}

fn invalid(word: &str, json: &Json, kind: FieldType) -> KvInputError {
    let text = json.to_string();
    let text = &text[..text.floor_char_boundary(100)];
    KvInputError::Update(format!(
        "Invalid operation on datatype '{word}': {text}; expected {}",
        expected(kind)
    ))
}

fn field_of(name: &str) -> Result<Field, KvInputError> {
    let field = name.rsplit_once('_').and_then(|(name, word)| {
        Some(Field::new(name, FieldType::ALL.into_iter().find(|kind| kind.word() == word)?))
    });
    field.ok_or_else(|| {
        let name = quoted(name);
        KvInputError::Update(format!(
            "Invalid map field name {name}: it must end in _counter, _set, _register, _flag or _map"
        ))
    })
}

/// One text, or a list of them.
fn texts(json: &Json) -> Option<Vec<&str>> {
    json.as_array().map_or(std::slice::from_ref(json), Vec::as_slice).iter().map(Json::as_str).collect()
}

impl Update {
    /// Parses the body of a request. Also returns the context in it.
    pub fn from_json(datatype: Datatype, mut json: Json) -> Result<(Self, Option<String>), KvInputError> {
        let kind = match datatype {
            Datatype::Counter => FieldType::Counter,
            Datatype::Map => FieldType::Map,
            Datatype::Set | Datatype::GrowOnlySet | Datatype::HyperLogLog => FieldType::Set,
        };
        let context = match json.as_object_mut().and_then(|all| all.remove("context")) {
            Some(Json::String(context)) => Some(context).filter(|context| !context.trim().is_empty()),
            None | Some(Json::Null) => None,
            Some(_) => return Err(KvInputError::Update("the context must be the text of a read".to_owned())),
        };
        let update = parse(kind, &json)?.ok_or_else(|| invalid(datatype.word(), &json, kind))?;
        Ok((update, context))
    }

    /// Replaces all names, members and assigned values with the result of `decode`.
    pub fn decode(&mut self, decode: fn(&[u8]) -> Vec<u8>) {
        let replace = |bytes: &mut Blob| *bytes = decode(bytes).into();
        match self {
            Self::Members { add, remove } => add.iter_mut().chain(remove).for_each(replace),
            Self::Fields { update, remove } => {
                remove.iter_mut().for_each(|field| replace(&mut field.name));
                for (field, update) in update {
                    replace(&mut field.name);
                    update.decode(decode);
                }
            }
            Self::Assign(value) => replace(value),
            Self::Increment(_) | Self::Flag(_) => {}
        }
    }

    /// The update that creates an empty field.
    fn nothing(kind: FieldType) -> Self {
        match kind {
            FieldType::Counter => Self::Increment(0),
            FieldType::Set => Self::Members { add: Vec::new(), remove: Vec::new() },
            FieldType::Register => Self::Assign(Blob::default()),
            FieldType::Flag => Self::Flag(false),
            FieldType::Map => Self::Fields { update: Vec::new(), remove: Vec::new() },
        }
    }
}

/// `None` if it is no update of this type. The error is about a field in it.
fn parse(kind: FieldType, json: &Json) -> Result<Option<Update>, KvInputError> {
    let only = json.as_object().filter(|all| all.len() == 1).and_then(|all| all.iter().next());
    let only = only.map(|(name, value)| (name.as_str(), value));
    Ok(match (kind, json, only) {
        (FieldType::Counter, Json::Number(amount), _) => amount.as_i64().map(Update::Increment),
        (FieldType::Counter, _, Some(("increment", amount))) => amount.as_i64().map(Update::Increment),
        (FieldType::Counter, _, Some(("decrement", amount))) => {
            amount.as_i64().and_then(i64::checked_neg).map(Update::Increment)
        }
        (FieldType::Counter, ..) if json == "increment" => Some(Update::Increment(1)),
        (FieldType::Counter, ..) if json == "decrement" => Some(Update::Increment(-1)),
        (FieldType::Register, Json::String(text), _)
        | (FieldType::Register, _, Some(("assign", Json::String(text)))) => {
            Some(Update::Assign(text.as_str().into()))
        }
        (FieldType::Flag, ..) if json == "enable" || json == true => Some(Update::Flag(true)),
        (FieldType::Flag, ..) if json == "disable" || json == false => Some(Update::Flag(false)),
        (FieldType::Set, Json::Object(all), _) => members(all),
        (FieldType::Map, Json::Object(all), _) => fields(all)?,
        _ => None,
    })
}

fn members(all: &Map<String, Json>) -> Option<Update> {
    let (mut add, mut remove) = (Vec::new(), Vec::new());
    for (name, members) in all {
        let list = match name.as_str() {
            "add" | "add_all" => &mut add,
            "remove" | "remove_all" => &mut remove,
            _ => return None,
        };
        list.extend(texts(members)?.into_iter().map(Blob::from));
    }
    Some(Update::Members { add, remove })
}

fn fields(all: &Map<String, Json>) -> Result<Option<Update>, KvInputError> {
    let (mut update, mut remove) = (Vec::new(), Vec::new());
    for (verb, json) in all {
        match (verb.as_str(), json, texts(json)) {
            ("update", Json::Object(updates), _) => {
                for (name, json) in updates {
                    let field = field_of(name)?;
                    let parsed = parse(field.kind, json)?
                        .ok_or_else(|| invalid(field.kind.word(), json, field.kind))?;
                    update.push((field, parsed));
                }
            }
            ("remove", _, Some(names)) => {
                remove = names.into_iter().map(field_of).collect::<Result<_, _>>()?
            }
            ("add", _, Some(names)) => {
                for field in names.into_iter().map(field_of) {
                    let field = field?;
                    // The only updates that create a register or a flag would also change one that exists.
                    if matches!(field.kind, FieldType::Register | FieldType::Flag) {
                        let why =
                            "\"add\" creates counters, sets and maps; use \"update\" for registers and flags";
                        return Err(KvInputError::Update(why.to_owned()));
                    }
                    update.push((field.clone(), Update::nothing(field.kind)));
                }
            }
            _ => return Ok(None),
        }
    }
    Ok(Some(Update::Fields { update, remove }))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Value {
    /// The value as Riak shows it. Bytes that are not UTF-8 become U+FFFD.
    pub fn to_json(&self) -> Json {
        match self {
            Self::Counter(sum) => {
                serde_json::Number::from_i128(*sum).map_or_else(|| json!(*sum as f64), Json::Number)
            }
            Self::Set(members) => members.iter().map(|member| text(member)).collect(),
            Self::Map(fields) => {
                let name = |field: &Field| format!("{}_{}", text(&field.name), field.kind.word());
                Json::Object(fields.iter().map(|(field, value)| (name(field), value.to_json())).collect())
            }
            Self::Register(value) => text(value).into(),
            Self::Flag(is_enabled) => json!(is_enabled),
            Self::Estimate(count) => json!(count),
        }
    }

    /// The update in JSON that creates this value; `None` if JSON cannot say it. `exact` turns bytes into a text.
    pub fn to_update_json(&self, exact: fn(&[u8]) -> Option<String>) -> Option<Json> {
        Some(match self {
            Self::Counter(sum) => json!(i64::try_from(*sum).ok()?),
            Self::Set(members) => {
                json!({ "add_all": members.iter().map(|member| exact(member)).collect::<Option<Vec<_>>>()? })
            }
            Self::Map(fields) => {
                let update = |(field, value): &(Field, Self)| {
                    Some((
                        format!("{}_{}", exact(&field.name)?, field.kind.word()),
                        value.to_update_json(exact)?,
                    ))
                };
                json!({ "update": fields.iter().map(update).collect::<Option<Map<_, _>>>()? })
            }
            Self::Register(value) => exact(value)?.into(),
            Self::Flag(is_enabled) => json!(if *is_enabled { "enable" } else { "disable" }),
            Self::Estimate(_) => return None,
        })
    }
}
