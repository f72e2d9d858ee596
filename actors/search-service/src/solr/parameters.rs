//! The parameters of a request: from its URL, its form, and the JSON that Solr takes in their place.

use super::bad;
use ringwork_http::front::{Problem, input};
use ringwork_search::value::{shown, text_of};
use serde_json::Value as Json;

/// The most parameters of a request.
const PARAMETERS_MAX: usize = 4096;

/// The names in a JSON request, and the parameters that they stand for.
const IN_JSON: [(&str, &str); 6] = [
    ("query", "q"),
    ("filter", "fq"),
    ("offset", "start"),
    ("limit", "rows"),
    ("sort", "sort"),
    ("fields", "fl"),
];

#[derive(Clone, Default, Debug)]
pub(super) struct Parameters(pub(super) Vec<(String, String)>);

/// A truth value as Solr reads it.
pub(super) fn truth(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" | "" => Some(false),
        _ => None,
    }
}

impl Parameters {
    /// Reads the query of a URL, or a form.
    pub(super) fn of(form: &str) -> Result<Self, Problem> {
        let mut parameters = Self::default();
        parameters.add_form(form).map(|()| parameters)
    }

    pub(super) fn add_form(&mut self, form: &str) -> Result<(), Problem> {
        let pairs = input::pairs(form)
            .map_err(|why| Problem::bad_request("bad-query", format!("a query parameter {why}")))?;
        pairs.into_iter().try_for_each(|(name, value)| self.push(name, value))
    }

    pub(super) fn push(&mut self, name: String, value: String) -> Result<(), Problem> {
        self.0.push((name, value));
        if self.0.len() > PARAMETERS_MAX {
            Err(bad(format!("more than {PARAMETERS_MAX} parameters")))
        } else {
            Ok(())
        }
    }

    /// Replaces the parameters `json` and `json.query`, and the like, by those that they stand for.
    pub(super) fn expand_json(&mut self) -> Result<(), Problem> {
        let is_json = |name: &str| {
            name == "json" || IN_JSON.iter().any(|(known, _)| name.strip_prefix("json.") == Some(known))
        };
        for (name, text) in self.0.extract_if(.., |(name, _)| is_json(name)).collect::<Vec<_>>() {
            match (name.strip_prefix("json."), serde_json::from_str(&text)) {
                (Some(name), value) => self.add_json(name, &value.unwrap_or(Json::String(text)))?,
                (None, Ok(Json::Object(all))) => {
                    all.iter().try_for_each(|(name, value)| self.add_json(name, value))?
                }
                (None, Ok(_)) => return Err(bad(r#"a JSON request is an object, such as {"query": "*:*"}"#)),
                (None, Err(error)) => return Err(bad(format!("the request is not JSON: {error}"))),
            }
        }
        Ok(())
    }

    fn add_json(&mut self, name: &str, value: &Json) -> Result<(), Problem> {
        let texts = |value: &Json| {
            let all = ringwork_search::document::values_of(value)
                .iter()
                .map(|value| Some(text_of(value)?.into_owned()));
            let why = || {
                bad(format!(
                    "{:?} of the JSON request must be text: queries as objects are not supported",
                    shown(name)
                ))
            };
            all.collect::<Option<Vec<String>>>().ok_or_else(why)
        };
        if let ("params", Json::Object(all)) = (name, value) {
            // Those of the URL count first.
            for (name, value) in all.iter().filter(|(name, _)| self.get(name).is_none()).collect::<Vec<_>>() {
                texts(value)?.into_iter().try_for_each(|text| self.push(name.clone(), text))?;
            }
            return Ok(());
        }

        let Some((_, parameter)) = IN_JSON.iter().find(|(known, _)| *known == name) else {
            let known = IN_JSON.map(|(known, _)| known).join(", ");
            return Err(bad(format!(
                "{:?} of a JSON request is not supported; there are {known} and params",
                shown(name)
            )));
        };
        if !["fq", "fl"].contains(parameter) {
            self.0.retain(|(other, _)| other != parameter);
        }
        let values = if *parameter == "sort" { vec![texts(value)?.join(",")] } else { texts(value)? };
        values.into_iter().try_for_each(|text| self.push((*parameter).to_owned(), text))
    }

    /// The first value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// All values of a parameter.
    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// A copy in which `others` replace the parameters of the same names.
    pub(super) fn with(&self, others: &[(&str, String)]) -> Self {
        let is_own = |(name, _): &&(String, String)| !others.iter().any(|(other, _)| other == name);
        let own = self.0.iter().filter(is_own).cloned();
        Self(own.chain(others.iter().map(|(name, value)| ((*name).to_owned(), value.clone()))).collect())
    }

    /// The parameters that begin with `family`. Those for this field come first: `f.price.facet.limit` as
    /// `facet.limit`.
    pub(super) fn of_field(&self, field: &str, family: &str) -> Self {
        let prefix = format!("f.{field}.");
        let own = self.0.iter().filter_map(|(name, value)| Some((name.strip_prefix(&prefix)?, value)));
        let all = own.chain(self.0.iter().map(|(name, value)| (name.as_str(), value)));
        let is_option = |name: &str| {
            name.starts_with(family) && !["facet.field", "facet.query", "facet.range"].contains(&name)
        };
        Self(
            all.filter(|(name, _)| is_option(name))
                .map(|(name, value)| (name.to_owned(), value.clone()))
                .collect(),
        )
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.flag_or(name, false)
    }

    /// The table of parameters has refused a flag that is neither true nor false.
    pub(super) fn flag_or(&self, name: &str, otherwise: bool) -> bool {
        self.get(name).and_then(truth).unwrap_or(otherwise)
    }

    /// A number that is not negative.
    pub(super) fn count(&self, name: &str, otherwise: usize) -> Result<usize, Problem> {
        let number = self.number(name, i64::try_from(otherwise).unwrap_or(i64::MAX))?;
        usize::try_from(number).map_err(|_| bad(format!("{name}={number} is below 0")))
    }

    pub(super) fn number(&self, name: &str, otherwise: i64) -> Result<i64, Problem> {
        let Some(text) = self.get(name).filter(|text| !text.is_empty()) else { return Ok(otherwise) };
        text.trim().parse().map_err(|_| bad(format!("{name}={:?} is not a whole number", shown(text))))
    }

    pub(super) fn letter(&self, name: &str) -> Result<Option<u8>, Problem> {
        match self.get(name).map(str::as_bytes) {
            None => Ok(None),
            Some([letter]) => Ok(Some(*letter)),
            Some(b"\\t") => Ok(Some(b'\t')),
            Some(_) => Err(bad(format!("{name} is one ASCII character"))),
        }
    }

    /// Splits all values of a parameter at commas and spaces.
    pub(super) fn names(&self, name: &str) -> Vec<String> {
        let words =
            self.all(name).flat_map(|value| value.split(|next: char| next == ',' || next.is_whitespace()));
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
    }
}
