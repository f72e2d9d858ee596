//! Solr's parsers for search boxes. Each word is searched in several fields, and the best of them counts. Phrases and
//! further queries only add to the score.

use super::{Compiled, Compiler, Named, Outcome, Scope, boosted, occur, wrong};
use crate::explain::{Description, described};
use crate::in_order::InOrder;
use crate::slots::SlotKind;
use ringwork_search::query::dismax::{Typed, needed_clauses, plain_text, weighted_fields};
use ringwork_search::query::{Clause, Query as Asked};
use ringwork_search::request::SearchFailure;
use ringwork_search::value::shown;
use std::str::FromStr;
use std::sync::Arc;
use tantivy::query::{BooleanQuery, DisjunctionMaxQuery, EmptyQuery, Occur};

/// Where words without a field are searched.
pub(super) struct Spread {
    pub(super) fields: Vec<(String, f32)>,
    /// How much the fields count beside the best one.
    tie: f32,
    /// Of the phrases that were typed.
    pub(super) slop: u32,
}

fn number<T: FromStr>(scope: &Scope, name: &str) -> Result<Option<T>, SearchFailure> {
    let parse = |text: &str| {
        text.trim().parse().or_else(|_| wrong(format!("{name}={:?} is not a number", shown(text))))
    };
    scope.parameter(name).map(parse).transpose()
}

impl Compiler<'_> {
    pub(super) fn dismax(&self, text: &str, is_extended: bool, outer: &Scope) -> Outcome {
        let fields = weighted_fields(&outer.all("qf").join(" ")).or_else(wrong)?;
        let mut fields: Vec<_> = fields.into_iter().map(|(name, _, weight)| (name, weight)).collect();
        fields.extend(outer.default_field.clone().filter(|_| fields.is_empty()).map(|name| (name, 1.0)));
        fields.iter().try_for_each(|(name, _)| self.named(name).map(drop))?;
        let tie = number(outer, "tie")?.filter(|tie: &f32| tie.is_finite()).unwrap_or(0.0);
        let spread = Arc::new(Spread { fields, tie, slop: number(outer, "qs")?.unwrap_or(0) });

        let typed = Typed::read(text, |name| is_extended && self.schema.field(name).is_some());
        let found = match (text.trim(), outer.parameter("q.alt")) {
            ("", Some(other)) => self.with_parser(other, outer)?,
            ("", None) => None,
            _ => self.typed(&typed, is_extended, &Scope { spread: Some(spread.clone()), ..outer.clone() })?,
        };

        let mut parts = vec![(Occur::Must, found.unwrap_or_else(|| Box::new(EmptyQuery)))];
        let words = if is_extended { typed.words() } else { typed.texts() };
        let phrases = self.unmarked(|| self.phrases(&words, is_extended, tie, outer))?;
        parts.extend(phrases.into_iter().map(|phrase| (Occur::Should, phrase)));
        for text in outer.all("bq") {
            parts
                .extend(self.unmarked(|| self.with_parser(text, outer))?.map(|query| (Occur::Should, query)));
        }
        Ok(Some(self.joined(parts)))
    }

    /// What must match of what was typed.
    fn typed(&self, typed: &Typed, is_extended: bool, scope: &Scope) -> Outcome {
        // For `dismax` the operator only says how many clauses are needed.
        let rule =
            scope.parameter("mm").unwrap_or(if scope.needs_all && !is_extended { "100%" } else { "0" });
        let scope = &Scope { needs_all: scope.needs_all && is_extended, ..scope.clone() };
        let lower_case_operators = scope.parameter("lowercaseOperators") == Some("true");
        let query = match is_extended {
            true => {
                typed.extended(scope.needs_all, lower_case_operators, &|query| self.is_empty(query, scope))
            }
            false => typed.with_operators(scope.needs_all),
        };
        let query = query.or_else(|error| wrong(error.to_string()))?;

        let is_whole = is_extended && !typed.has_operators() && scope.parameter("sow") != Some("true");
        if let Some((text, spread)) =
            plain_text(&query, scope.usual()).filter(|_| is_whole).zip(scope.spread.as_ref())
        {
            return self.whole_text(&text, rule, spread, scope);
        }
        let single = [Clause { occurs: scope.usual(), query: query.clone() }];
        let clauses = if let Asked::Boolean(clauses) = &query { &clauses[..] } else { &single };
        let Some(parts) = self.clauses_of(clauses, scope)? else { return Ok(None) };
        let needed = self.needed(rule, &parts)?;
        Ok(Some(self.boolean(parts, needed)))
    }

    /// Each field gets all words together, for its synonyms. If the fields make as many steps of them, each step may be
    /// in another field. Otherwise one field has to satisfy the rule.
    fn whole_text(&self, text: &str, rule: &str, spread: &Spread, scope: &Scope) -> Outcome {
        let mut fields = Vec::new();
        for (name, weight) in &spread.fields {
            let named = self.named(name)?;
            let steps = match named.slot.kind {
                SlotKind::Text => self.each_step(&named, text)?,
                SlotKind::Word => vec![self.value(&named, text, scope)?],
                // A word that is no number still counts as needed.
                _ => text
                    .split(' ')
                    .map(|word| self.value(&named, word, scope).unwrap_or_else(|_| Box::new(EmptyQuery)))
                    .collect(),
            };
            fields.extend((!steps.is_empty()).then(|| (steps.into_iter(), *weight)));
        }

        let enough = |steps: Vec<Compiled>| {
            let parts: Vec<_> = steps.into_iter().map(|step| (occur(scope.usual()), step)).collect();
            let needed = self.needed(rule, &parts)?;
            Ok::<_, SearchFailure>(self.boolean(parts, needed))
        };
        let Some(count) = fields.first().map(|(steps, _)| steps.len()) else { return Ok(None) };
        if fields.iter().any(|(steps, _)| steps.len() != count) {
            let each =
                fields.into_iter().map(|(steps, weight)| Ok(boosted(enough(steps.collect())?, weight)));
            return Ok(self.best(each.collect::<Result<_, SearchFailure>>()?, spread.tie));
        }

        let step = |_| {
            let each = fields.iter_mut().filter_map(|(steps, weight)| Some(boosted(steps.next()?, *weight)));
            self.best(each.collect(), spread.tie)
        };
        enough((0..count).filter_map(step).collect()).map(Some)
    }

    /// How many of the optional clauses must match.
    pub(super) fn needed(&self, rule: &str, parts: &[(Occur, Compiled)]) -> Result<usize, SearchFailure> {
        needed_clauses(rule, parts.iter().filter(|(occur, _)| *occur == Occur::Should).count()).or_else(wrong)
    }

    /// A query without a field, in each of the fields.
    pub(super) fn spread(&self, query: &Asked, spread: &Spread, scope: &Scope) -> Outcome {
        if spread.fields.is_empty() {
            return wrong("neither qf nor df names a field, and the schema has no default one");
        }

        let mut each = Vec::new();
        for (name, weight) in &spread.fields {
            let found = self.typed_in_field(query, &self.named(name)?, scope)?;
            each.extend(found.map(|query| boosted(query, *weight)));
        }
        Ok(self.best(each, spread.tie))
    }

    /// What was typed for one field. It is left out if the field cannot have it.
    pub(super) fn typed_in_field(&self, query: &Asked, named: &Named<'_>, scope: &Scope) -> Outcome {
        let is_number = matches!(named.slot.kind, SlotKind::Long | SlotKind::Double);
        match (self.in_field(query, named, scope), query) {
            (Err(SearchFailure::Wrong(_)), _) if is_number => Ok(None),
            (Err(SearchFailure::Wrong(_)), Asked::Regex(_, text)) => {
                self.in_field(&Asked::Term(None, text.clone()), named, scope)
            }
            (found, _) => found,
        }
    }

    fn best(&self, mut each: Vec<Compiled>, tie: f32) -> Option<Compiled> {
        if each.len() < 2 {
            return each.pop();
        }
        let description = Description::best(&each, tie);
        let each = self.timed(each.into_iter().map(|query| (Occur::Should, query)).collect());
        if self.needs_order(each.len()) {
            return Some(described(
                description,
                Box::new(InOrder { query: BooleanQuery::new(each), tie: Some(tie) }),
            ));
        }
        let each = each.into_iter().map(|(_, query)| query).collect();
        Some(described(description, Box::new(DisjunctionMaxQuery::with_tie_breaker(each, tie))))
    }

    /// The phrases that raise the score: all words, and each two or three of them.
    fn phrases(
        &self,
        words: &[&str],
        is_extended: bool,
        tie: f32,
        scope: &Scope,
    ) -> Result<Vec<Compiled>, SearchFailure> {
        let words_min = if is_extended { 2 } else { 1 };
        let kinds = [("pf", "ps", words.len().max(words_min)), ("pf2", "ps2", 2), ("pf3", "ps3", 3)];
        let mut phrases = Vec::new();
        for (fields, slop, count) in kinds.into_iter().take(if is_extended { kinds.len() } else { 1 }) {
            let fields = weighted_fields(&scope.all(fields).join(" ")).or_else(wrong)?;
            let usual_slop = number(scope, slop)?.or(number(scope, "ps")?).unwrap_or(0);

            let mut of_kind = Vec::new();
            for text in words.windows(count).map(|words| words.join(" ")) {
                let mut each = Vec::new();
                for (name, slop, weight) in &fields {
                    let phrase =
                        self.phrase_of(&self.named(name)?, &text, slop.unwrap_or(usual_slop), words_min)?;
                    each.extend(phrase.map(|phrase| boosted(phrase, *weight)));
                }
                of_kind.extend(self.best(each, tie));
            }
            phrases.extend(self.several(occur(scope.usual()), of_kind));
        }
        Ok(phrases)
    }
}
