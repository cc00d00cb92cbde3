//! Conditions and filters: whether an item satisfies a predicate.
//!
//! # Invariants
//!
//! - Evaluation never fails. As in DynamoDB, a missing attribute or a mismatched type makes a comparison false (and
//!   `<>` true). The request's values were checked during compilation.
//!
//! Tested by `condition/tests.rs`.

mod evaluation;
#[cfg(test)]
mod tests;

pub(crate) use evaluation::compare_scalars;

use std::collections::BTreeSet;

use evaluation::Evaluation;
pub use evaluation::Steps;
use meridian_model::{Item, KeyNames};

use crate::ast::Predicate;
use crate::compile::condition::compile_condition;
use crate::compile::invalid_expression_error;
use crate::error::{ExpressionError, ExpressionKind, KeyUseError};
use crate::grammar::parser::{Origin, parse_condition};
use crate::path::Path;
use crate::placeholders::Placeholders;
use crate::source::{ExpressionSource, Printer};

/// A compiled condition or filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    predicate: Predicate,
}

impl Condition {
    /// Compiles the text of a request; `kind` names the parameter in errors.
    pub fn parse(
        kind: ExpressionKind,
        text: &str,
        placeholders: &mut Placeholders,
    ) -> Result<Self, ExpressionError> {
        let written =
            parse_condition(text, Origin::Client).map_err(invalid_expression_error(kind))?;
        let predicate = compile_condition(&written, placeholders, Origin::Client)
            .map_err(invalid_expression_error(kind))?;
        Ok(Condition { predicate })
    }

    /// Wraps a predicate that was built directly instead of parsed.
    pub fn new(predicate: Predicate) -> Self {
        Condition { predicate }
    }

    /// Compiles what [`Condition::source`] printed.
    pub fn from_source(source: &ExpressionSource) -> Result<Self, ExpressionError> {
        let kind = ExpressionKind::Condition;
        let written =
            parse_condition(&source.text, Origin::Peer).map_err(invalid_expression_error(kind))?;
        let predicate = compile_condition(&written, &mut source.placeholders(), Origin::Peer)
            .map_err(invalid_expression_error(kind))?;
        Ok(Condition { predicate })
    }

    /// Prints the condition with the names and values that it uses, to be sent to another node.
    pub fn source(&self) -> ExpressionSource {
        let mut printer = Printer::default();
        printer.predicate(&self.predicate);
        printer.finish()
    }

    pub fn predicate(&self) -> &Predicate {
        &self.predicate
    }

    /// The attributes that the condition names, in the order of their first use.
    pub fn attributes(&self) -> Vec<String> {
        let mut names = Vec::new();
        let mut seen = BTreeSet::new();
        self.predicate.for_each_path(&mut |path| {
            if seen.insert(&path.attribute) {
                names.push(path.attribute.to_string());
            }
        });
        names
    }

    /// Whether `item` satisfies the condition. An item that does not exist is an empty one.
    pub fn matches(&self, item: &Item) -> bool {
        self.predicate.matches(item)
    }

    /// Like [`Condition::matches`], but adds the work to `steps`. The result is meaningless if the work exceeds
    /// `steps.limit`.
    pub fn matches_counting(&self, item: &Item, steps: &mut Steps) -> bool {
        let mut evaluation = Evaluation::new(item, steps.limit.saturating_sub(steps.taken));
        let matches = evaluation.matches(&self.predicate);
        steps.taken += evaluation.steps;
        matches
    }

    /// Rewrites the condition so that it treats the attributes for which `is_hidden` returns true as missing.
    pub fn with_hidden_attributes(mut self, is_hidden: impl Fn(&str) -> bool) -> Self {
        self.predicate.for_each_path_mut(&mut |path| {
            if is_hidden(&path.attribute) {
                // No attribute has an empty name, so this path never resolves.
                *path = Path::new("");
            }
        });
        self
    }

    /// Refuses paths into key attributes, which are scalars.
    pub fn check_keys(&self, schema: &dyn KeyNames) -> Result<(), ExpressionError> {
        let mut nested = None;
        self.predicate.for_each_path(&mut |path| {
            if !path.steps.is_empty() && schema.contains(&path.attribute) {
                nested.get_or_insert_with(|| path.attribute.to_string());
            }
        });
        nested.map_or(Ok(()), |name| Err(KeyUseError::Nested(name).into()))
    }

    /// Refuses key attributes in the filter of a Query.
    pub fn check_query_filter(&self, schema: &dyn KeyNames) -> Result<(), ExpressionError> {
        let mut used = None;
        self.predicate.for_each_path(&mut |path| {
            if schema.contains(&path.attribute) {
                used.get_or_insert_with(|| path.attribute.to_string());
            }
        });
        used.map_or(Ok(()), |name| Err(KeyUseError::Filtered(name).into()))
    }
}

impl std::fmt::Display for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.source().text)
    }
}

impl Predicate {
    /// Whether `item` satisfies the predicate.
    pub fn matches(&self, item: &Item) -> bool {
        Evaluation::new(item, usize::MAX).matches(self)
    }
}
