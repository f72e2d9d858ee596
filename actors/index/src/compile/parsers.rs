//! Queries that name their parser in local parameters, such as `{!terms f=id}1,2`. A parameter that the parser does not
//! know is refused.

use super::{Compiler, Named, Outcome, Scope, constant, wrong};
use crate::explain::{Description, described};
use crate::nested::{Combine, Relatives};
use crate::slots::SlotKind;
use ringwork_search::query::local::Local;
use ringwork_search::query::{Piece, Query as Asked, parse_skipping};
use ringwork_search::request::SearchFailure;
use ringwork_search::value::{Zone, shown};
use std::sync::Arc;
use tantivy::query::{EmptyQuery, Occur, TermSetQuery};

/// How deep queries with local parameters can be nested.
const NESTED_MAX: usize = 16;
/// The parameters of all parsers. Tags are for facets, and `cache` and `cost` change no result.
const COMMON: [&str; 9] = ["type", "v", "df", "q.op", "sow", "TZ", "tag", "cache", "cost"];
const DISMAX: &[&str] = &["qf", "mm", "tie", "qs", "pf", "ps", "bq", "q.alt"];
/// The parsers, each with its own parameters.
const PARSERS: [(&str, &[&str]); 10] = [
    ("lucene", &[]),
    ("dismax", DISMAX),
    (
        "edismax",
        &[
            "qf",
            "mm",
            "tie",
            "qs",
            "pf",
            "ps",
            "bq",
            "q.alt",
            "pf2",
            "ps2",
            "pf3",
            "ps3",
            "lowercaseOperators",
        ],
    ),
    ("term", &["f"]),
    ("terms", &["f", "separator", "method"]),
    ("field", &["f"]),
    ("prefix", &["f"]),
    ("bool", &["must", "should", "must_not", "filter", "mm"]),
    ("parent", &["which", "score"]),
    ("child", &["of"]),
];

impl Scope {
    /// The values of a parameter, from the innermost query that has it.
    pub(super) fn all(&self, name: &str) -> Vec<&str> {
        let mut each = self.parameters.iter().map(|local| local.all(name).collect::<Vec<_>>());
        each.find(|values| !values.is_empty()).unwrap_or_default()
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.all(name).into_iter().next().filter(|value| !value.trim().is_empty())
    }

    fn within(&self, local: &Arc<Local>) -> Result<Self, SearchFailure> {
        if self.parameters.len() == NESTED_MAX {
            return wrong(format!("queries with local parameters are nested deeper than {NESTED_MAX} times"));
        }
        let own = |name| local.all(name).next();
        let needs_all = match own("q.op").map(str::to_ascii_lowercase).as_deref() {
            None => self.needs_all,
            Some(operator @ ("and" | "or")) => operator == "and",
            Some(other) => return wrong(format!("q.op={:?} is neither AND nor OR", shown(other))),
        };
        Ok(Self {
            default_field: own("df").map(str::to_owned).or(self.default_field.clone()),
            needs_all,
            zone: own("TZ").map_or(Ok(self.zone), Zone::named).or_else(wrong)?,
            spread: None,
            parameters: [local.clone()].into_iter().chain(self.parameters.iter().cloned()).collect(),
        })
    }
}

impl Compiler<'_> {
    /// A query that may begin with local parameters.
    pub(super) fn with_parser(&self, text: &str, scope: &Scope) -> Outcome {
        if !text.starts_with("{!") {
            return self.lucene(text, scope);
        }
        self.spend(text.len() / 64 + 1)?;
        let (local, rest) = Local::split(text).or_else(wrong)?;
        let local = Arc::new(local.resolved(|name| scope.parameter(&format!("${name}")).map(str::to_owned)));
        let (scope, text) = (scope.within(&local)?, local.all("v").next().unwrap_or(rest));

        // This one brings the parameters of the request.
        let parser = local.all("type").next().unwrap_or("lucene");
        if parser == "query" {
            return match local.all("defType").next().filter(|parser| *parser != "lucene") {
                Some(parser) => self.parsed_by(parser, text, &Local::default(), &scope),
                None => self.with_parser(text, &scope),
            };
        }
        self.parsed_by(parser, text, &local, &scope)
    }

    fn lucene(&self, text: &str, scope: &Scope) -> Outcome {
        let query = parse_skipping(text, scope.needs_all, &|query| self.is_empty(query, scope));
        self.query(&query.or_else(|error| wrong(error.to_string()))?, scope)
    }

    fn parsed_by(&self, parser: &str, text: &str, local: &Local, scope: &Scope) -> Outcome {
        let Some((_, known)) = PARSERS.iter().find(|(name, _)| *name == parser) else {
            let all = PARSERS.map(|(name, _)| name).join(", ");
            return wrong(format!("the query parser {:?} is not supported; there are {all}", shown(parser)));
        };
        if let Some((name, _)) =
            local.pairs().find(|(name, _)| !COMMON.contains(name) && !known.contains(name))
        {
            return wrong(format!("the parameter {} of {{!{parser}}} is not supported", shown(name)));
        }
        let needed =
            |name| local.all(name).next().map_or_else(|| wrong(format!("{{!{parser}}} needs {name}=")), Ok);

        match parser {
            "dismax" | "edismax" => self.dismax(text, parser == "edismax", scope),
            "term" => self.value(&self.named(needed("f")?)?, text, scope).map(Some),
            "terms" => self.terms(&self.named(needed("f")?)?, text, local.all("separator").next(), scope),
            "field" => match self.named(needed("f")?)? {
                named if named.slot.kind == SlotKind::Text => self.phrase(&named, text, 0),
                named => self.value(&named, text, scope).map(Some),
            },
            "prefix" => {
                let pieces: Vec<Piece> = text.chars().map(Piece::Character).chain([Piece::Any]).collect();
                self.in_field(&Asked::Pattern(None, pieces), &self.named(needed("f")?)?, scope)
            }
            "bool" => self.listed_clauses(local, scope),
            "parent" => {
                self.relatives(text, needed("which")?, Some(combine(local.all("score").next())?), scope)
            }
            "child" => self.relatives(text, needed("of")?, None, scope),
            _ => self.lucene(text, scope),
        }
    }

    fn terms(&self, named: &Named<'_>, text: &str, separator: Option<&str>, scope: &Scope) -> Outcome {
        let values = text
            .split(separator.filter(|given| !given.is_empty()).unwrap_or(","))
            .filter(|value| !value.is_empty());
        let term = |value| match named.slot.kind {
            SlotKind::Text => Ok(named.slot.word(value)),
            _ => self.exact(named, value, scope),
        };
        let terms = values.map(term).collect::<Result<Vec<_>, _>>()?;
        Ok(Some(if terms.is_empty() {
            Box::new(EmptyQuery)
        } else {
            let shown = || format!("({{!terms f={}}}{text})", named.name);
            self.shown_as(constant(Box::new(TermSetQuery::new(terms)), 1.0), shown)
        }))
    }

    fn listed_clauses(&self, local: &Local, scope: &Scope) -> Outcome {
        let mut parts = Vec::new();
        for (name, text) in local.pairs() {
            let compile = || {
                Ok::<_, SearchFailure>(self.with_parser(text, scope)?.unwrap_or_else(|| Box::new(EmptyQuery)))
            };
            parts.push(match name {
                "must" => (Occur::Must, compile()?),
                "should" => (Occur::Should, compile()?),
                "filter" => (Occur::Must, constant(self.unmarked(compile)?, 0.0)),
                "must_not" => (Occur::MustNot, self.unmarked(compile)?),
                _ => continue,
            });
        }
        let needed = self.needed(local.all("mm").next().unwrap_or("0"), &parts)?;
        Ok((!parts.is_empty()).then(|| self.boolean(parts, needed)))
    }

    fn relatives(&self, text: &str, parents: &str, to_parents: Option<Combine>, scope: &Scope) -> Outcome {
        let parents =
            self.unmarked(|| self.with_parser(parents, scope))?.unwrap_or_else(|| Box::new(EmptyQuery));
        let query = match (text.trim(), to_parents) {
            ("", Some(_)) => return Ok(Some(constant(parents, 0.0))),
            ("", None) => Some(self.all()),
            (text, _) => self.with_parser(text, scope)?,
        };
        let parser = if to_parents.is_some() { "parent which" } else { "child of" };
        Ok(query.map(|query| {
            let description = Description::relatives(parser, &*parents, &*query);
            described(description, Box::new(Relatives { query, parents, to_parents }))
        }))
    }
}

fn combine(name: Option<&str>) -> Result<Combine, SearchFailure> {
    Ok(match name.unwrap_or("none").to_ascii_lowercase().as_str() {
        "none" => |_| 0.0,
        "total" | "sum" => |scores| scores.iter().sum(),
        "avg" => |scores| scores.iter().sum::<f32>() / scores.len() as f32,
        "max" => |scores| scores.iter().copied().fold(0.0, f32::max),
        "min" => |scores| scores.iter().copied().fold(f32::MAX, f32::min),
        other => return wrong(format!("score={:?} is not none, total, avg, max or min", shown(other))),
    })
}
