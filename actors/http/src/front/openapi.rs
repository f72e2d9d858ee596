//! `GET /openapi.json`. Each part of the program declares its routes with the types that its handlers read and write,
//! and the schemas are derived from those types.

use actix_web::HttpResponse;
use schemars::JsonSchema;
use schemars::generate::{SchemaGenerator, SchemaSettings};
use serde_json::{Value, json};
use std::sync::LazyLock;

const JSON: &str = "application/json";

/// Adds routes to the description, for `declare!`.
pub struct Described(pub fn(&mut Api));

inventory::collect!(Described);

/// Adds to a route of the node, such as `GET /admin/ring/preflist`, for `declare!`.
#[doc(hidden)]
pub struct Extended(&'static str, fn(Operation<'_>) -> Operation<'_>);

inventory::collect!(Extended);

impl Extended {
    pub const fn new(route: &'static str, extend: fn(Operation<'_>) -> Operation<'_>) -> Self {
        Self(route, extend)
    }
}

/// The description, while it is put together.
pub struct Api {
    paths: Value,
    tag: Option<&'static str>,
    /// A type can have fields that are optional when it is read, and always there when it is written.
    requests: SchemaGenerator,
    answers: SchemaGenerator,
}

/// One method of a route.
pub struct Operation<'a> {
    operation: &'a mut Value,
    requests: &'a mut SchemaGenerator,
    answers: &'a mut SchemaGenerator,
}

impl Api {
    /// Sets the tag of the routes that this declaration adds next. The default is the first segment of the path.
    pub fn tag(&mut self, tag: &'static str) {
        self.tag = Some(tag);
    }

    /// Adds a route such as `GET /notes/{user}`. Any route can answer with a problem.
    pub fn route(&mut self, route: &str, summary: &str) -> Operation<'_> {
        let (method, path) = route.split_once(' ').unwrap_or_default();
        let names = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
        let in_path = |name| json!({ "name": name, "in": "path", "required": true, "schema": text(1, 128) });
        let problem = json!({ "$ref": "#/components/responses/Problem" });

        let operation = &mut self.paths[path][method.to_lowercase()];
        *operation = json!({
            "operationId": route.to_lowercase().replace(['{', '}', ' '], "").replace(['/', '-', '.'], "_"),
            "summary": summary,
            "tags": [self.tag.or(path.split('/').nth(1))],
            "parameters": Vec::from_iter(names.map(in_path)),
            "responses": { "4XX": problem, "5XX": problem },
        });
        Operation { operation, requests: &mut self.requests, answers: &mut self.answers }
    }
}

/// The schema of a text.
pub fn text(characters_min: usize, characters_max: usize) -> Value {
    json!({ "type": "string", "minLength": characters_min, "maxLength": characters_max })
}

/// The schema of a whole number.
pub fn number(least: u64, most: u64) -> Value {
    json!({ "type": "integer", "minimum": least, "maximum": most })
}

impl Operation<'_> {
    fn parameter(self, place: &str, name: &str, schema: Value, is_required: bool, about: &str) -> Self {
        let parameter = json!({
            "name": name, "in": place, "required": is_required, "description": about, "schema": schema,
        });
        self.operation["parameters"].as_array_mut().into_iter().for_each(|all| all.push(parameter.clone()));
        self
    }

    /// Adds a query parameter that may be left out.
    pub fn query(self, name: &str, schema: Value, about: &str) -> Self {
        self.parameter("query", name, schema, false, about)
    }

    /// Adds a query parameter that is required.
    pub fn needs(self, name: &str, schema: Value, about: &str) -> Self {
        self.parameter("query", name, schema, true, about)
    }

    /// Adds a header that may be left out.
    pub fn header(self, name: &str, schema: Value, about: &str) -> Self {
        self.parameter("header", name, schema, false, about)
    }

    /// Sets the type of the body.
    pub fn takes<T: JsonSchema>(self) -> Self {
        let schema = self.requests.subschema_for::<T>();
        self.takes_json(schema.into())
    }

    fn takes_json(self, schema: Value) -> Self {
        self.operation["requestBody"] =
            json!({ "required": true, "content": { JSON: { "schema": schema } } });
        self
    }

    /// The same for a body that may be left out.
    pub fn may_take<T: JsonSchema>(self) -> Self {
        let this = self.takes::<T>();
        this.operation["requestBody"]["required"] = false.into();
        this
    }

    /// The body is not JSON.
    pub fn takes_bytes(self) -> Self {
        let schema = json!({ "type": "string", "format": "binary" });
        self.operation["requestBody"] =
            json!({ "content": { "application/octet-stream": { "schema": schema } } });
        self
    }

    /// Adds an answer in JSON.
    pub fn answers<T: JsonSchema>(self, status: u16) -> Self {
        let schema = self.answers.subschema_for::<T>();
        self.answers_json(status, schema.into())
    }

    fn answers_json(self, status: u16, schema: Value) -> Self {
        let this = self.answers_with(status, Some(JSON));
        this.operation["responses"][status.to_string()]["content"][JSON]["schema"] = schema;
        this
    }

    /// Adds an answer of another media type, or without a body.
    pub fn answers_with(self, status: u16, media_type: Option<&str>) -> Self {
        let answer = &mut self.operation["responses"][status.to_string()];
        let reason =
            actix_web::http::StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        answer["description"] = reason.into();
        media_type.into_iter().for_each(|media_type| answer["content"][media_type] = json!({}));
        self
    }

    /// The answer is a stream of server-sent events.
    #[doc(hidden)]
    pub fn answers_with_events(self) -> Self {
        let about = "A token, for a browser, which cannot send the header Authorization";
        self.query(super::event_stream::TOKEN_PARAMETER, json!({ "type": "string" }), about)
            .answers_with(200, Some("text/event-stream"))
    }

    /// Lets `change` write the operation's JSON, with a generator of schemas.
    #[doc(hidden)]
    pub fn edit(self, change: impl FnOnce(&mut Value, &mut SchemaGenerator)) -> Self {
        change(self.operation, self.answers);
        self
    }

    /// The route needs no login.
    pub fn public(self) -> Self {
        self.operation["security"] = json!([]);
        self
    }
}

/// Writes `{}` for each schema `true`. Both allow any value, but generators of clients refuse the second.
fn spell_out_schemas(value: &mut Value, is_schema: bool) {
    match value {
        Value::Bool(true) if is_schema => *value = json!({}),
        Value::Array(elements) => {
            elements.iter_mut().for_each(|element| spell_out_schemas(element, is_schema))
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                match (name.as_str(), value) {
                    ("default" | "const" | "enum" | "examples", _) if is_schema => {}
                    ("schemas" | "properties", Value::Object(schemas)) => {
                        schemas.values_mut().for_each(|schema| spell_out_schemas(schema, true));
                    }
                    (
                        "schema" | "contentSchema" | "items" | "prefixItems" | "anyOf" | "oneOf" | "allOf",
                        value,
                    ) => {
                        spell_out_schemas(value, true);
                    }
                    (_, value) => spell_out_schemas(value, false),
                }
            }
        }
        _ => {}
    }
}

fn document() -> Value {
    let settings =
        || SchemaSettings::draft2020_12().with(|it| it.definitions_path = "/components/schemas".into());
    let requests = settings().with(|it| it.inline_subschemas = true).into_generator();
    let mut api =
        Api { paths: json!({}), tag: None, requests, answers: settings().for_serialize().into_generator() };

    for described in inventory::iter::<Described> {
        api.tag = None;
        described.0(&mut api);
    }

    // Extensions come second, because they change routes that must be described already.
    for Extended(route, extend) in inventory::iter::<Extended> {
        let (method, path) = route.split_once(' ').unwrap_or_default();
        let operation = &mut api.paths[path][method.to_lowercase()];
        debug_assert!(operation.is_object(), "{route} is not described");
        extend(Operation { operation, requests: &mut api.requests, answers: &mut api.answers });
    }

    // The form of `Problem::response`. Some problems have further fields.
    let word = json!({ "type": "string" });
    let problem = json!({
        "type": "object",
        "required": ["type", "title", "status", "detail", "code"],
        "properties": { "type": word, "title": word, "status": number(400, 599), "detail": word, "code": word },
    });

    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "ringwork",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The routes of operators, and of the modules that describe theirs.",
        },
        "paths": api.paths,
        "security": [{}, { "password": [] }, { "token": [] }],
        "components": {
            "schemas": api.answers.take_definitions(true),
            "responses": { "Problem": {
                "description": "After 4xx or 503 nothing was written. After 504 the outcome is unknown.",
                "content": { "application/problem+json": { "schema": problem } },
            } },
            "securitySchemes": {
                "password": { "type": "http", "scheme": "basic" },
                "token": { "type": "http", "scheme": "bearer" },
            },
        },
    });

    spell_out_schemas(&mut document, false);
    document
}

/// Serves `GET /openapi.json`. The document is built once, at the first request.
pub async fn answer() -> HttpResponse {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| document().to_string());
    HttpResponse::Ok().content_type(JSON).body(DOCUMENT.as_str())
}
