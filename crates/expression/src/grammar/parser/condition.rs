//! The grammar of conditions: `OR` binds weakest, then `AND`, then `NOT`, then comparisons.
//!
//! Open parentheses are kept on an explicit stack instead of the call stack, because clients do
//! nest conditions as deeply as the operator limit allows, with each `AND` of a chain in its own
//! parentheses.

use super::{DEPTH_MAX, Parenthesized, Parser};
use crate::ast::Comparator;
use crate::error::Problem;
use crate::grammar::syntax::{WrittenCondition, WrittenOperand};

/// The syntax between two logical operators. An operand becomes a condition if a comparison follows it, or if it is a
/// function call.
enum Term {
    Condition(Parenthesized<WrittenCondition>),
    Operand(Parenthesized<WrittenOperand>),
}

/// The state of parsing since an opening parenthesis, or since the start of the text.
#[derive(Default)]
struct Group {
    alternatives: Vec<WrittenCondition>,
    conjuncts: Vec<WrittenCondition>,
    /// The number of `NOT`s before the next term.
    negations: usize,
}

impl Group {
    /// Whether nothing precedes the next term.
    fn is_empty(&self) -> bool {
        self.alternatives.is_empty() && self.conjuncts.is_empty() && self.negations == 0
    }

    fn and(&mut self, condition: WrittenCondition) {
        let negations = std::mem::take(&mut self.negations);
        let negated = |inner, _| WrittenCondition::Not(Box::new(inner));
        self.conjuncts.push((0..negations).fold(condition, negated));
    }

    fn or(&mut self, condition: WrittenCondition) {
        self.and(condition);
        let conjuncts = std::mem::take(&mut self.conjuncts);
        self.alternatives.push(join_parts(conjuncts, WrittenCondition::And));
    }

    fn finish(mut self, condition: WrittenCondition) -> WrittenCondition {
        self.or(condition);
        join_parts(self.alternatives, WrittenCondition::Or)
    }
}

fn join_parts(
    mut parts: Vec<WrittenCondition>,
    join: fn(Vec<WrittenCondition>) -> WrittenCondition,
) -> WrittenCondition {
    match parts.pop() {
        Some(only) if parts.is_empty() => only,
        last => {
            parts.extend(last);
            join(parts)
        }
    }
}

impl Parser<'_> {
    pub(super) fn whole_condition(&mut self) -> Result<WrittenCondition, Problem> {
        let mut outer: Vec<Group> = Vec::new();
        let mut group = Group::default();
        let mut depth = 0;
        loop {
            if self.take("NOT") {
                group.negations += 1;
                increase_depth(&mut depth)?;
                continue;
            }
            if self.take("(") {
                outer.push(std::mem::take(&mut group));
                increase_depth(&mut depth)?;
                continue;
            }
            let inner = self.bare_operand()?;
            let mut term = self.comparison(Parenthesized { inner, has_parentheses: false })?;
            while self.is_at(")")
                && let Some(outside) = outer.pop()
            {
                depth -= 1 + group.negations;
                term = self.close_term(std::mem::replace(&mut group, outside), term)?;
            }
            depth -= group.negations;
            let condition = self.condition_of(term)?;
            if self.take("AND") {
                group.and(condition);
            } else if self.take("OR") {
                group.or(condition);
            } else if outer.is_empty() {
                return Ok(group.finish(condition));
            } else {
                return self.fail();
            }
        }
    }

    /// Consumes the closing parenthesis of `group`, whose last term is `term`.
    fn close_term(&mut self, group: Group, term: Term) -> Result<Term, Problem> {
        match term {
            Term::Operand(operand) if group.is_empty() => {
                let operand = self.close(operand)?;
                self.comparison(operand)
            }
            Term::Condition(condition) if group.is_empty() && condition.has_parentheses => {
                Err(Problem::RedundantParentheses)
            }
            term => {
                let inner = group.finish(self.condition_of(term)?);
                self.expect(")")?;
                Ok(Term::Condition(Parenthesized { inner, has_parentheses: true }))
            }
        }
    }

    /// Parses the rest of a comparison after its first operand, or returns the operand if no comparison follows.
    fn comparison(&mut self, operand: Parenthesized<WrittenOperand>) -> Result<Term, Problem> {
        let inner = if let Some(comparator) = self.comparator() {
            let right = self.operand()?.inner;
            WrittenCondition::Compare { comparator, left: operand.inner, right }
        } else if self.take("BETWEEN") {
            let low = self.operand()?.inner;
            self.expect("AND")?;
            let high = self.operand()?.inner;
            WrittenCondition::Between { operand: operand.inner, low, high }
        } else if self.take("IN") {
            self.expect("(")?;
            let list = self.operands()?;
            self.expect(")")?;
            WrittenCondition::In { operand: operand.inner, list }
        } else {
            return Ok(Term::Operand(operand));
        };
        Ok(Term::Condition(Parenthesized { inner, has_parentheses: false }))
    }

    fn comparator(&mut self) -> Option<Comparator> {
        let comparator = Comparator::ALL.into_iter().find(|c| self.is_at(c.sign()))?;
        self.position += 1;
        Some(comparator)
    }

    /// Converts a term to a condition. An operand other than a function call is a syntax error at the current token,
    /// where a comparator is missing.
    fn condition_of(&self, term: Term) -> Result<WrittenCondition, Problem> {
        match term {
            Term::Condition(condition) => Ok(condition.inner),
            Term::Operand(operand) => match operand.inner {
                WrittenOperand::Call(call) => Ok(WrittenCondition::Call(call)),
                WrittenOperand::Path(_) | WrittenOperand::Value(_) => self.fail(),
            },
        }
    }
}

fn increase_depth(depth: &mut usize) -> Result<(), Problem> {
    *depth += 1;
    if *depth > DEPTH_MAX { Err(Problem::TooDeep(*depth)) } else { Ok(()) }
}
