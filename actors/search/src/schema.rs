//! The fields of an index: their types, how text is split into words, and which fields are copied. A schema is written
//! as Solr's `schema.xml`; `xml` reads it.

pub mod analyzer;
mod changes;
pub(crate) mod stored;
mod xml;

use analyzer::Analyzer;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The schema of indexes that name none.
pub const DEFAULT_NAME: &str = "_yz_default";
/// Its text.
pub const DEFAULT_XML: &str = include_str!("schema/default.xml");

/// What the words of a text are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Splitter {
    /// Words as Unicode defines them (UAX #29).
    #[default]
    Words,
    /// Whatever is between white space.
    WhiteSpace,
    /// The whole text is one word.
    Whole,
}

/// A summary of how text becomes words. [`Field::analyzers`] has all of it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Analysis {
    /// Where words begin and end.
    pub splitter: Splitter,
    /// Whether upper and lower case are the same.
    pub lower_case: bool,
    /// Whether letters with and without accents are the same.
    pub fold: bool,
    /// The language whose most frequent words are left out, as a code such as `en`.
    pub stop_words: Option<String>,
    /// The language whose words are reduced to their stems, as a code such as `en`.
    pub stems: Option<String>,
    /// Shorter words are left out.
    pub letters_min: usize,
    /// Longer words are left out; 0 if there is no limit.
    pub letters_max: usize,
}

/// The type of a field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Text that is split into words.
    Text(Analysis),
    /// Text that is taken as it is.
    Word,
    /// Whole numbers.
    Long,
    /// Numbers.
    Double,
    /// Dates.
    Date,
    /// Truth values.
    Boolean,
    /// A type of Solr's that is not supported here. The text says what is missing.
    Unsupported(String),
}

/// What a schema says about a field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Definition {
    /// Its type.
    pub kind: Kind,
    /// Whether it can be searched.
    pub is_indexed: bool,
    /// Whether results have it.
    pub is_stored: bool,
    /// Whether a document can have several values.
    pub has_many: bool,
    /// Whether every document must have it.
    pub is_required: bool,
    /// The value for documents without it.
    pub default: Option<String>,
}

/// All that a schema says about a field.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Field {
    /// What most callers need.
    pub definition: Definition,
    /// `Some` for text.
    pub analyzers: Option<Arc<Analyzers>>,
    /// Whether its numbers have 32 bits in answers.
    pub is_narrow: bool,
    /// Whether its text is also kept whole, to be sorted by and counted.
    pub is_sortable_text: bool,
    /// Whether scores take no account of the length of its text.
    pub omits_norms: bool,
    /// Whether answers have it only if they ask for it by name.
    pub is_shown_by_name: bool,
    /// Whether it only matches the pattern `*`.
    pub is_catch_all: bool,
    /// Whether it has one of Solr's point types. Their facets show no values with the count 0.
    pub is_point: bool,
    /// Whether earlier releases indexed its type in another way, or not at all.
    is_newly_supported: bool,
}

/// How the text of a field becomes words.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Analyzers {
    /// In documents.
    pub index: Analyzer,
    /// In queries.
    pub query: Analyzer,
    /// The number of empty places between two values.
    pub gap: usize,
    /// Whether the parts of a word in a query must follow each other.
    pub makes_phrases: bool,
}

/// A name, or one with a `*` at its beginning or end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern {
    before: String,
    after: Option<String>,
}

impl Pattern {
    fn new(text: &str) -> Option<Self> {
        match text.split_once('*') {
            None => Some(Self { before: text.to_owned(), after: None }),
            Some((before, after)) if before.is_empty() || after.is_empty() => {
                Some(Self { before: before.to_owned(), after: Some(after.to_owned()) })
                    .filter(|pattern| !pattern.after.as_deref().unwrap_or_default().contains('*'))
            }
            Some(_) => None,
        }
    }

    /// What `*` stands for in `name`; `None` if the name does not match.
    fn matched<'a>(&self, name: &'a str) -> Option<&'a str> {
        match &self.after {
            None => (self.before == name).then_some(""),
            // One side is empty. Comparing with an empty `String` reads at an invalid address, which is very slow on
            // some processors: it took a fifth of the time for indexing.
            Some(after) if after.is_empty() && self.before.is_empty() => Some(name),
            Some(after) if after.is_empty() => name.strip_prefix(self.before.as_str()),
            Some(after) => name.strip_suffix(after.as_str()),
        }
    }

    fn len(&self) -> usize {
        self.before.len() + self.after.as_ref().map_or(0, String::len)
    }
}

/// Text of some fields that is searched in another field, too.
#[derive(Clone, PartialEq, Eq, Debug)]
struct CopyOf {
    from: Pattern,
    to: String,
    characters_max: Option<usize>,
}

/// A schema.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Schema {
    name: String,
    guesses_fields: bool,
    notes: Vec<String>,
    fields: BTreeMap<String, Field>,
    /// The longest pattern first: it counts if several match.
    dynamic: Vec<(Pattern, Field)>,
    copies: Vec<CopyOf>,
    /// The field that identifies a document.
    pub unique_key: String,
    /// Where to search if a query names no field.
    pub default_field: Option<String>,
    /// Whether all words of a query must be found, and not any of them.
    pub needs_all: bool,
}

/// A schema that cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct SchemaError(pub String);

impl Schema {
    /// Reads a schema.
    pub fn from_xml(text: &str) -> Result<Self, SchemaError> {
        xml::read(text)
    }

    /// What is said about a field; `None` if documents cannot have it.
    pub fn definition(&self, name: &str) -> Option<&Definition> {
        self.field(name).map(|field| &field.definition)
    }

    /// The same with all details.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.get(name).or_else(|| {
            let mut matching = self.dynamic.iter().filter(|(pattern, _)| pattern.matched(name).is_some());
            matching.next().map(|(_, field)| field)
        })
    }

    /// Whether the schema names this field, and not only a pattern for it.
    pub fn names(&self, name: &str) -> bool {
        self.fields.contains_key(name)
    }

    /// Whether it is the default schema, or was made from it.
    pub fn is_like_default(&self) -> bool {
        self.name == "default" && self.field("*").is_some_and(|field| field.analyzers.is_some())
    }

    /// Whether the unknown fields of a document are added to the schema.
    pub fn guesses_fields(&self) -> bool {
        self.guesses_fields
    }

    /// What is not supported, or works in another way than in Solr.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The fields that are named in the schema.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &Definition)> {
        self.fields.iter().map(|(name, field)| (name.as_str(), &field.definition))
    }

    /// The fields that also get the values of `name`, and how many characters of each. Fields whose names begin with
    /// `_` say where a document comes from, and are only copied by their names.
    pub fn copies_of(&self, name: &str) -> impl Iterator<Item = (String, Option<usize>)> {
        let is_own = name.starts_with('_');
        self.copies.iter().filter(move |copy| !is_own || copy.from.after.is_none()).filter_map(move |copy| {
            let star = copy.from.matched(name)?;
            let to = copy.to.replacen('*', star, 1);
            (to != name).then_some((to, copy.characters_max))
        })
    }

    fn check(self) -> Result<Self, SchemaError> {
        let wrong = |why: String| Err(SchemaError(why));
        match self.definition(&self.unique_key) {
            Some(Definition { kind: Kind::Word, has_many: false, .. }) => {}
            Some(_) => {
                return wrong(format!(
                    "the unique key {:?} is no string with a single value",
                    self.unique_key
                ));
            }
            None => return wrong(format!("there is no field for the unique key {:?}", self.unique_key)),
        }
        if let Some(field) = self.default_field.iter().find(|field| self.definition(field).is_none()) {
            return wrong(format!("there is no default field {field:?}"));
        }
        let lost =
            self.copies.iter().find(|copy| !copy.to.contains('*') && self.definition(&copy.to).is_none());
        match lost {
            Some(copy) => wrong(format!("a copyField leads to {:?}, which is no field", copy.to)),
            None => Ok(self),
        }
    }
}

/// The schema of indexes that name none.
pub fn default_schema() -> Schema {
    // A test reads it.
    Schema::from_xml(DEFAULT_XML).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(schema: &Schema, name: &str) -> Kind {
        schema.definition(name).unwrap().kind.clone()
    }

    #[test]
    fn the_default_schema_has_the_suffixes_of_riak() {
        let schema = Schema::from_xml(DEFAULT_XML).unwrap();
        let kinds = [("a_i", Kind::Long), ("a_l", Kind::Long), ("a_f", Kind::Double), ("a_d", Kind::Double)];
        let kinds =
            kinds.into_iter().chain([("a_s", Kind::Word), ("a_b", Kind::Boolean), ("a_dt", Kind::Date)]);
        for (name, expected) in kinds {
            assert_eq!(kind(&schema, name), expected, "{name}");
            assert!(!schema.definition(name).unwrap().has_many, "{name}");
            let plural = schema.definition(&format!("{name}s")).unwrap();
            assert_eq!((&plural.kind, plural.has_many), (&expected, true), "{name}s");
        }
        let Kind::Text(english) = kind(&schema, "a_en") else { panic!("no text") };
        assert_eq!((english.stems.as_deref(), english.stop_words.as_deref()), (Some("en"), Some("en")));
        let Kind::Text(plain) = kind(&schema, "anything") else { panic!("no text") };
        assert_eq!((plain.lower_case, plain.stems), (true, None));
        assert_eq!(kind(&schema, "id"), Kind::Word);
        assert_eq!((schema.default_field.as_deref(), schema.needs_all), (Some("text"), false));
        assert!(schema.copies_of("title").any(|(to, _)| to == "text"));
        assert!(schema.copies_of("text").next().is_none(), "not into itself");
    }

    #[test]
    fn the_longest_pattern_counts_and_copies_keep_what_the_star_stands_for() {
        let schema = Schema::from_xml(
            r#"<schema><types><fieldType name="s" class="solr.StrField"/>
               <fieldType name="i" class="solr.IntField"/></types>
               <fields><field name="id" type="s"/><dynamicField name="*" type="s"/><dynamicField name="*_i" type="i"/>
               <dynamicField name="num_*" type="i"/></fields>
               <copyField source="*_i" dest="*_copy" maxChars="3"/><uniqueKey>id</uniqueKey></schema>"#,
        )
        .unwrap();
        assert_eq!((kind(&schema, "age_i"), kind(&schema, "age")), (Kind::Long, Kind::Word));
        assert_eq!(kind(&schema, "num_x"), Kind::Long);
        assert_eq!(schema.copies_of("age_i").collect::<Vec<_>>(), [("age_copy".to_owned(), Some(3))]);
    }

    #[test]
    fn what_is_wrong_with_a_schema_is_said() {
        let schema = |inner: &str| Schema::from_xml(&format!("<schema>{inner}</schema>")).unwrap_err().0;
        let string = r#"<fieldType name="s" class="solr.StrField"/>"#;
        for (text, said) in [
            ("<field".to_owned(), "not XML"),
            (String::new(), "unique key"),
            (format!(r#"{string}<field name="id" type="t"/>"#), "type \"t\""),
            (format!(r#"{string}<field type="s"/>"#), "without a name"),
            (format!(r#"{string}<field name="id" type="s" multiValued="true"/>"#), "single value"),
            (format!(r#"{string}<field name="id" type="s"/><copyField source="id" dest="x"/>"#), "copyField"),
            (format!(r#"{string}<dynamicField name="a*b" type="s"/>"#), "a*b"),
        ] {
            let error = schema(&text);
            assert!(error.contains(said), "{text}: {error}");
        }
        assert!(Schema::from_xml("<!DOCTYPE a [<!ENTITY b 'c'>]><schema/>").is_err());
        assert!(Schema::from_xml("<html/>").unwrap_err().0.contains("<schema>"));
    }

    #[test]
    fn filters_cannot_multiply_a_list_without_bound() {
        let filters = r#"<filter name="stop" words="list"/>"#.repeat(400);
        let text = format!(
            r#"<schema><fieldType name="s" class="solr.StrField"/><field name="id" type="s"/>
               <fieldType name="t" class="solr.TextField"><analyzer>{filters}</analyzer></fieldType>
               <file name="list">{}</file></schema>"#,
            "a".repeat(100_000)
        );
        assert!(Schema::from_xml(&text).unwrap_err().0.contains("lists and patterns"));
    }

    #[test]
    fn a_type_that_is_not_supported_matters_only_to_its_fields() {
        let schema = Schema::from_xml(
            r#"<schema><fieldType name="s" class="solr.StrField"/>
               <fieldType name="place" class="solr.LatLonType" subFieldSuffix="_c"/>
               <fieldType name="parts" class="solr.TextField"><analyzer><tokenizer class="my.OwnTokenizerFactory"/>
               </analyzer></fieldType>
               <field name="id" type="s"/><dynamicField name="*_p" type="place"/><dynamicField name="*_n" type="parts"/>
               </schema>"#,
        )
        .unwrap();
        assert!(matches!(kind(&schema, "home_p"), Kind::Unsupported(why) if why.contains("LatLonType")));
        assert!(matches!(kind(&schema, "a_n"), Kind::Unsupported(why) if why.contains("OwnTokenizer")));
        assert_eq!(schema.notes().len(), 2);
    }
}
