//! An entity that returns its arguments, with each kind of them. tests/clients/generated calls it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Echo {}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Colour {
    Red,
    Green,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Filter {
    name: String,
    most: Option<u32>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(crate) enum Shape {
    Circle { radius: f64 },
    Label { text: String },
}

/// It has no schema.
#[derive(Serialize, Deserialize)]
pub(crate) struct Opaque {
    level: u8,
}

#[ringwork::entity("echoes")]
impl Echo {
    #[route]
    fn plain(
        &self,
        text: String,
        number: i64,
        real: f64,
        flag: bool,
        colour: Colour,
        maybe: Option<String>,
    ) -> Value {
        json!([text, number, real, flag, colour, maybe])
    }

    #[route]
    fn lists(
        &self,
        tags: Vec<String>,
        text: String,
        maybe: Option<String>,
        numbers: Option<Vec<u64>>,
        #[serde(default)] colours: Vec<Colour>,
    ) -> Value {
        json!([tags, text, maybe, numbers, colours])
    }

    #[route]
    fn nested(
        &self,
        filter: Filter,
        shapes: Vec<Shape>,
        counts: BTreeMap<String, u8>,
        opaque: Opaque,
    ) -> Value {
        json!([filter, shapes, counts, opaque])
    }

    #[route]
    #[allow(clippy::too_many_arguments)]
    fn write(
        &mut self,
        text: String,
        tags: Vec<String>,
        colour: Colour,
        filter: Filter,
        shapes: Vec<Shape>,
        counts: BTreeMap<String, u8>,
        pair: (u8, String),
        any: Value,
        opaque: Opaque,
        maybe: Option<u64>,
    ) -> Value {
        json!([text, tags, colour, filter, shapes, counts, pair, any, opaque, maybe])
    }

    #[route]
    fn filter(&mut self, name: String) -> Result<Filter, String> {
        if name.is_empty() { Err("no name".to_owned()) } else { Ok(Filter { name, most: None }) }
    }

    /// JSON has no such keys.
    #[route]
    fn by_pairs(&self) -> BTreeMap<(u8, u8), u8> {
        [((1, 2), 3)].into()
    }
}
