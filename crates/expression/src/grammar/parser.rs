//! A recursive descent parser for expressions. Only conditions use an explicit stack.
//!
//! The parser needs no backtracking: the contents of parentheses are parsed as an operand or a
//! condition, whichever they turn out to be.
//!
//! # Invariants
//!
//! - No function recurses deeper than [`OPERAND_DEPTH_MAX`] levels, and the syntax tree nests no deeper than
//!   [`DEPTH_MAX`], so no text overflows the stack, during or after parsing.
//! - As in DynamoDB, redundant double parentheses are rejected.
//!
//! Tested by `parser/tests.rs`.

mod condition;
#[cfg(test)]
mod tests;
mod update;

use meridian_base::limits::{EXPRESSION_BYTES_MAX, EXPRESSION_OPERATORS_MAX};

use crate::error::{ExpressionKind, Problem};
use crate::grammar::lexer::{TokenKind, Tokens};
use crate::grammar::syntax::{
    Call, WrittenCondition, WrittenOperand, WrittenPath, WrittenSection, WrittenStep,
};

/// The maximum nesting depth of conditions by parentheses and `NOT`. It equals the limit on operators.
pub const DEPTH_MAX: usize = EXPRESSION_OPERATORS_MAX;
/// The maximum nesting depth of functions and parentheses within an operand.
pub const OPERAND_DEPTH_MAX: usize = 64;

/// The origin of a text, which determines the limits that apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The text comes from a client, so all limits apply.
    Client,
    /// A node printed the text from a validated expression, so only depth and grammar are checked.
    Peer,
}

/// Reads a condition, filter or key condition.
pub(crate) fn parse_condition(text: &str, origin: Origin) -> Result<WrittenCondition, Problem> {
    let mut parser = Parser::new(text, origin, ExpressionKind::Condition)?;
    let condition = parser.whole_condition()?;
    parser.end()?;
    Ok(condition)
}

pub(crate) fn parse_update(text: &str, origin: Origin) -> Result<Vec<WrittenSection>, Problem> {
    let mut parser = Parser::new(text, origin, ExpressionKind::Update)?;
    parser.sections()
}

pub(crate) fn parse_projection(text: &str, origin: Origin) -> Result<Vec<WrittenPath>, Problem> {
    let mut parser = Parser::new(text, origin, ExpressionKind::Projection)?;
    let mut paths = vec![parser.path()?];
    while parser.take(",") {
        paths.push(parser.path()?);
    }
    parser.end()?;
    Ok(paths)
}

/// A position in the tokens.
struct Parser<'a> {
    tokens: Tokens<'a>,
    position: usize,
    depth: usize,
    keywords: &'static [&'static str],
}

/// A syntax node, and whether it was enclosed in parentheses.
struct Parenthesized<T> {
    inner: T,
    has_parentheses: bool,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, origin: Origin, kind: ExpressionKind) -> Result<Self, Problem> {
        if text.is_empty() {
            return Err(Problem::Empty);
        }
        if origin == Origin::Client && text.len() > EXPRESSION_BYTES_MAX {
            return Err(Problem::TooLong(text.len()));
        }
        let tokens = Tokens::read(text);
        if origin == Origin::Client && operator_count(&tokens, kind) > EXPRESSION_OPERATORS_MAX {
            return Err(Problem::TooManyOperators);
        }
        let keywords: &[&str] = match kind {
            ExpressionKind::Condition
            | ExpressionKind::Filter
            | ExpressionKind::SearchCondition
            | ExpressionKind::KeyCondition => &["AND", "OR", "NOT", "BETWEEN", "IN"],
            ExpressionKind::Update => &["SET", "REMOVE", "ADD", "DELETE"],
            ExpressionKind::Projection => &[],
        };
        Ok(Parser { tokens, position: 0, depth: 0, keywords })
    }

    fn kind(&self) -> TokenKind {
        self.tokens.get(self.position).kind
    }

    fn text(&self) -> &'a str {
        self.tokens.text(self.position)
    }

    fn fail<T>(&self) -> Result<T, Problem> {
        Err(self.tokens.syntax_error_at(self.position))
    }

    /// Whether the current token is this symbol or keyword. Keywords are case-insensitive.
    fn is_at(&self, what: &str) -> bool {
        match self.kind() {
            TokenKind::Symbol => self.text() == what,
            TokenKind::Word => {
                self.keywords.contains(&what) && self.text().eq_ignore_ascii_case(what)
            }
            TokenKind::Name
            | TokenKind::Value
            | TokenKind::Integer
            | TokenKind::Invalid
            | TokenKind::End => false,
        }
    }

    /// Consumes this symbol or keyword if it is the current token.
    fn take(&mut self, what: &str) -> bool {
        let is_at = self.is_at(what);
        self.position += usize::from(is_at);
        is_at
    }

    fn expect(&mut self, what: &str) -> Result<(), Problem> {
        if self.take(what) { Ok(()) } else { self.fail() }
    }

    fn end(&self) -> Result<(), Problem> {
        if self.kind() == TokenKind::End { Ok(()) } else { self.fail() }
    }

    /// Consumes a token of `kind` and returns its text.
    fn token(&mut self, kind: TokenKind) -> Result<String, Problem> {
        if self.kind() != kind {
            return self.fail();
        }
        let text = self.text().to_owned();
        self.position += 1;
        Ok(text)
    }

    /// Runs `read` one level deeper.
    fn parse_nested<T>(&mut self, read: fn(&mut Self) -> Result<T, Problem>) -> Result<T, Problem> {
        self.depth += 1;
        if self.depth > OPERAND_DEPTH_MAX {
            return Err(Problem::TooDeep(self.depth));
        }
        let result = read(self);
        self.depth -= 1;
        result
    }

    /// Reads an attribute name, plain or as a placeholder.
    fn name(&mut self) -> Result<WrittenStep, Problem> {
        match self.kind() {
            TokenKind::Name => Ok(WrittenStep::Placeholder(self.token(TokenKind::Name)?)),
            TokenKind::Word if !self.at_keyword() => {
                Ok(WrittenStep::Name(self.token(TokenKind::Word)?))
            }
            TokenKind::Word
            | TokenKind::Value
            | TokenKind::Integer
            | TokenKind::Symbol
            | TokenKind::Invalid
            | TokenKind::End => self.fail(),
        }
    }

    fn at_keyword(&self) -> bool {
        self.keywords.iter().any(|keyword| self.text().eq_ignore_ascii_case(keyword))
    }

    fn path(&mut self) -> Result<WrittenPath, Problem> {
        let first = self.name()?;
        self.path_after(vec![first])
    }

    /// Parses the remaining steps of a path.
    fn path_after(&mut self, mut path: WrittenPath) -> Result<WrittenPath, Problem> {
        loop {
            if self.take(".") {
                path.push(self.name()?);
            } else if self.take("[") {
                path.push(WrittenStep::Index(self.token(TokenKind::Integer)?));
                self.expect("]")?;
            } else {
                return Ok(path);
            }
        }
    }

    /// Reads an operand, in parentheses or not.
    fn operand(&mut self) -> Result<Parenthesized<WrittenOperand>, Problem> {
        if !self.take("(") {
            let inner = self.bare_operand()?;
            return Ok(Parenthesized { inner, has_parentheses: false });
        }
        let inner = self.parse_nested(Self::operand)?;
        self.close(inner)
    }

    /// Consumes the closing parenthesis after an operand. A path may continue after it.
    fn close(
        &mut self,
        operand: Parenthesized<WrittenOperand>,
    ) -> Result<Parenthesized<WrittenOperand>, Problem> {
        self.expect(")")?;
        if operand.has_parentheses {
            return Err(Problem::RedundantParentheses);
        }
        match operand.inner {
            WrittenOperand::Path(path) if self.is_at(".") || self.is_at("[") => {
                let inner = WrittenOperand::Path(self.path_after(path)?);
                Ok(Parenthesized { inner, has_parentheses: false })
            }
            inner => Ok(Parenthesized { inner, has_parentheses: true }),
        }
    }

    fn bare_operand(&mut self) -> Result<WrittenOperand, Problem> {
        if self.kind() == TokenKind::Value {
            return Ok(WrittenOperand::Value(self.token(TokenKind::Value)?));
        }
        let is_call = self.tokens.get(self.position + 1).kind == TokenKind::Symbol
            && self.tokens.text(self.position + 1) == "(";
        if self.kind() == TokenKind::Word && is_call && !self.at_keyword() {
            return Ok(WrittenOperand::Call(self.parse_nested(Self::call)?));
        }
        Ok(WrittenOperand::Path(self.path()?))
    }

    fn call(&mut self) -> Result<Call, Problem> {
        let function = self.token(TokenKind::Word)?;
        self.expect("(")?;
        let operands = self.operands()?;
        self.expect(")")?;
        Ok(Call { function, operands })
    }

    /// Parses one or more comma-separated operands.
    fn operands(&mut self) -> Result<Vec<WrittenOperand>, Problem> {
        let mut operands = vec![self.operand()?.inner];
        while self.take(",") {
            operands.push(self.operand()?.inner);
        }
        Ok(operands)
    }
}

/// Counts operators and functions in the tokens. Counting before parsing bounds the parser's work;
/// the `AND` of a `BETWEEN` counts with it, the `=` of an assignment does not count (AWS:
/// Constraints, "Expression parameters").
fn operator_count(tokens: &Tokens<'_>, kind: ExpressionKind) -> usize {
    let mut betweens = 0usize;
    let mut count = 0usize;
    for position in 0..tokens.len() {
        let text = tokens.text(position);
        let operator = match tokens.get(position).kind {
            TokenKind::Symbol if text == "=" => kind != ExpressionKind::Update,
            TokenKind::Symbol => matches!(text, "<" | ">" | "<=" | ">=" | "<>" | "+" | "-"),
            TokenKind::Word => {
                let is_at = |word: &str| text.eq_ignore_ascii_case(word);
                if is_at("BETWEEN") {
                    betweens += 1;
                }
                let ends_between = is_at("AND") && betweens > 0;
                betweens -= usize::from(ends_between);
                let is_call = tokens.text(position + 1) == "(";
                let known =
                    is_at("AND") || is_at("OR") || is_at("NOT") || is_at("BETWEEN") || is_at("IN");
                !ends_between && (known || is_call)
            }
            TokenKind::Name
            | TokenKind::Value
            | TokenKind::Integer
            | TokenKind::Invalid
            | TokenKind::End => false,
        };
        count += usize::from(operator);
    }
    count
}
