//! Which fields of a document a client sees, under which names, and with which types.

use super::bad;
use super::output::{Entries, Output};
use super::request::SolrRequest;
use ringwork_http::front::Problem;
use ringwork_search::document::block::{self, LABEL, PARENT, ROOT};
use ringwork_search::document::{Fields, VERSION, values_of, version_of, with_copies};
use ringwork_search::items::key;
use ringwork_search::request::matches;
use ringwork_search::schema::{Field, Kind, Schema};
use ringwork_search::value::{shown, text_of};
use serde_json::Value as Json;

const SCORE: &str = "score";
/// The id of an object of kv.
const OBJECT_ID: &str = "_yz_id";

/// What `fl` asks for.
pub(super) struct FieldList<'a> {
    asking: &'a SolrRequest<'a>,
    patterns: Vec<String>,
    /// The name in the answer, and the name of the field.
    names: Vec<(String, String)>,
    has_children: bool,
}

pub(super) fn fields_of(text: &str) -> Fields {
    serde_json::from_str(text).unwrap_or_default()
}

pub(super) fn id_of(fields: &Fields, schema: &Schema) -> String {
    let id = fields.get(OBJECT_ID).or(fields.get(&schema.unique_key));
    id.and_then(text_of).unwrap_or_default().into_owned()
}

impl<'a> FieldList<'a> {
    /// Without `fl`, all fields are shown, and the score if there is one: Riak's clients expect it. A schema that names
    /// the version comes from Solr, whose clients do not.
    pub(super) fn of(asking: &'a SolrRequest<'a>, has_scores: bool) -> Result<Self, Problem> {
        let mut all = asking.parameters.names("fl");
        // All children are shown anyway.
        if let Some(at) = all.windows(2).position(|pair| pair == ["[child", "limit=-1]"]) {
            all.splice(at..at + 2, ["[child]".to_owned()]);
        }
        if all.iter().all(|name| name == SCORE) && (all.is_empty() || asking.schema.is_like_default()) {
            let has_score = has_scores && !(all.is_empty() && asking.schema.names(VERSION));
            all = ["*"].into_iter().chain(has_score.then_some(SCORE)).map(str::to_owned).collect();
        }

        let mut shown_here = Self { asking, patterns: Vec::new(), names: Vec::new(), has_children: false };
        for name in all {
            let (alias, field) =
                name.split_once(':').filter(|(alias, _)| !alias.is_empty()).unwrap_or((&name, &name));
            match field {
                "[child]" => shown_here.has_children = true,
                _ if field.contains(['(', '[', '\'', '"', '{']) => {
                    let why = "is not supported: fl has names, patterns, aliases, score and [child] without options";
                    let whole = if field == "[child" { "[child …]" } else { field };
                    return Err(bad(format!("fl={} {why}", shown(whole))));
                }
                _ if field.contains(['*', '?']) => shown_here.patterns.push(name),
                _ => shown_here.names.push((alias.to_owned(), field.to_owned())),
            }
        }
        Ok(shown_here)
    }

    pub(super) fn has_score(&self) -> bool {
        self.names.iter().any(|(_, name)| name == SCORE)
    }

    /// A schema that names the version shows it as any other field.
    fn has_version(&self) -> bool {
        let is_usual = self.asking.schema.names(VERSION)
            && self.asking.schema.definition(VERSION).is_some_and(|of| of.is_stored);
        self.names.iter().any(|(_, name)| name == VERSION) || is_usual && self.matches(VERSION)
    }

    fn matches(&self, name: &str) -> bool {
        self.patterns.iter().any(|pattern| matches(pattern, name))
    }

    fn is_asked_for(&self, name: &str) -> bool {
        self.matches(name) || self.names.iter().any(|(_, other)| other == name)
    }

    /// The patterns of the fields that are needed; `None` for all.
    pub(super) fn needed(&self) -> Option<Vec<String>> {
        let own = [&self.asking.schema.unique_key, "_yz_*", ROOT].map(str::to_owned);
        let all = self.names.iter().map(|(_, name)| name).chain(&self.patterns).cloned().chain(own);
        (!self.has_version() && !self.patterns.iter().any(|pattern| pattern == "*")).then(|| all.collect())
    }

    /// A stored document as the client sees it.
    pub(super) async fn document(&self, text: &str, score: f32) -> Result<Entries, Problem> {
        let fields = fields_of(text);
        let root = fields.get(ROOT).and_then(text_of).filter(|_| self.has_children);
        let Some(root) = root else { return Ok(self.own_fields(text, fields, score)) };

        let block = stored(self.asking, &root).await?;
        let block: Vec<_> = block.iter().map(|text| (text.as_str(), fields_of(text))).collect();
        Ok(self.with_children((text, fields), score, &block))
    }

    /// A child comes before its parent, so this ends.
    fn with_children(&self, (text, fields): (&str, Fields), score: f32, block: &[(&str, Fields)]) -> Entries {
        let id = Json::String(id_of(&fields, &self.asking.schema));
        let mut entries = self.own_fields(text, fields, score);

        for (at, (text, child)) in
            block.iter().enumerate().filter(|(_, (_, child))| child.get(PARENT) == Some(&id))
        {
            let label = child.get(LABEL).and_then(Json::as_str).unwrap_or("_childDocuments_#");
            if child.contains_key(LABEL) && !self.is_asked_for(label.trim_end_matches('#')) {
                continue;
            }

            let document = Output::Document(self.with_children((text, child.clone()), 0.0, &block[..at]));
            let Some(label) = label.strip_suffix('#') else {
                entries.push((label.to_owned(), document));
                continue;
            };
            match entries.iter_mut().rfind(|(name, _)| name == label) {
                Some((_, Output::List(siblings))) => siblings.push(document),
                _ => entries.push((label.to_owned(), Output::List(vec![document]))),
            }
        }
        entries
    }

    fn own_fields(&self, text: &str, mut fields: Fields, score: f32) -> Entries {
        let schema = &self.asking.schema;
        fields.remove(VERSION);
        let fields = with_copies(schema, fields);
        let mut entries = Entries::new();

        let is_renamed = |name: &str| self.names.iter().any(|(_, other)| other == name);
        for (name, json) in
            fields.iter().filter(|(name, _)| self.matches(name) && !is_renamed(name) && *name != LABEL)
        {
            let field = schema.field(name).filter(|field| field.definition.is_stored);
            entries.extend(field.map(|field| (name.clone(), self.value(field, json))));
        }
        if self.has_version() && !is_renamed(VERSION) {
            entries.push((VERSION.to_owned(), Output::Long(version_of(text))));
        }

        for (alias, name) in &self.names {
            let field =
                schema.field(name).filter(|field| field.definition.is_stored || field.is_shown_by_name);
            let value = match name.as_str() {
                SCORE => Some(Output::Float(score)),
                VERSION => Some(Output::Long(version_of(text))),
                _ => field.zip(fields.get(name)).map(|(field, json)| self.value(field, json)),
            };
            if let Some(value) = value.filter(|_| entries.iter().all(|(other, _)| other != alias)) {
                entries.push((alias.clone(), value));
            }
        }
        entries
    }

    fn value(&self, field: &Field, json: &Json) -> Output {
        let one = |json: &Json| match (&field.definition.kind, json.as_f64()) {
            (Kind::Unsupported(_), Some(number)) => Output::Double(number),
            _ => text_of(json).map_or(Output::Null, |text| Output::typed(field, &text)),
        };
        // The default schema allows many values wherever it has not been told, so it returns text as it was sent.
        let is_as_sent = field.analyzers.is_some() && self.asking.schema.is_like_default();
        // A document may be older than its schema. A client that writes it back must not lose its second value.
        match field.definition.has_many && (json.is_array() || !is_as_sent) || values_of(json).len() > 1 {
            true => Output::List(values_of(json).iter().map(one).collect()),
            false => values_of(json).first().map_or(Output::Null, one),
        }
    }
}

/// The stored documents of an id, the outermost one last.
pub(super) async fn stored(asking: &SolrRequest<'_>, id: &str) -> Result<Vec<String>, Problem> {
    let at = asking.node.calls.at(key(asking.name, asking.index.entry.incarnation, id)).within(asking.within);
    let stored = at.get(()).await.map_err(|error| Problem::from(error).of_a_read())?;
    Ok(stored.map(|stored| block::documents(stored.text.value())).unwrap_or_default())
}
