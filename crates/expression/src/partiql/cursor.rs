//! A position in the tokens of a statement, and in its parameters.
//!
//! # Invariants
//!
//! - Nothing recurses deeper than [`DEPTH_MAX`] levels.

use meridian_model::AttributeValue;

use super::error::{Malformed, StatementError};
use super::lexer::{Token, tokens};

/// The maximum nesting depth of parentheses, `NOT`s and functions. DynamoDB's own limit is not published.
pub(super) const DEPTH_MAX: usize = 64;

/// The words that can be used as names only in quotes.
const KEYWORDS: [&str; 33] = [
    "ALL", "AND", "AS", "ASC", "BETWEEN", "BY", "DELETE", "DESC", "DISTINCT", "EXISTS", "FALSE",
    "FROM", "GROUP", "HAVING", "IN", "INSERT", "INTO", "IS", "JOIN", "LIKE", "LIMIT", "MISSING",
    "NOT", "NULL", "OR", "ORDER", "SELECT", "SET", "TRUE", "UPDATE", "VALUE", "VALUES", "WHERE",
];

/// Reads tokens one by one.
pub(super) struct Cursor<'a> {
    tokens: Vec<Token>,
    position: usize,
    depth: usize,
    parameters: &'a [AttributeValue],
    used: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(text: &str, parameters: &'a [AttributeValue]) -> Result<Self, Malformed> {
        Ok(Cursor { tokens: tokens(text)?, position: 0, depth: 0, parameters, used: 0 })
    }

    /// The token `ahead` of the current one, or `End` if that is past the last token.
    pub(super) fn peek(&self, ahead: usize) -> &Token {
        self.tokens.get(self.position + ahead).unwrap_or(&Token::End)
    }

    /// Consumes the current token.
    pub(super) fn step(&mut self) {
        self.position += 1;
    }

    /// Whether the current token is this symbol.
    pub(super) fn is_symbol(&self, sign: &str) -> bool {
        matches!(self.peek(0), Token::Symbol(token) if *token == sign)
    }

    /// Consumes this symbol if it is the current token.
    pub(super) fn take_symbol(&mut self, sign: &str) -> bool {
        let is_next = self.is_symbol(sign);
        self.position += usize::from(is_next);
        is_next
    }

    /// Consumes this symbol, or fails.
    pub(super) fn expect_symbol(&mut self, sign: &'static str) -> Result<(), Malformed> {
        if self.take_symbol(sign) { Ok(()) } else { Err(Malformed::Expected(sign)) }
    }

    /// Whether the token `ahead` of the current one is this keyword.
    pub(super) fn is_word(&self, ahead: usize, word: &str) -> bool {
        matches!(self.peek(ahead), Token::Word(token) if token.eq_ignore_ascii_case(word))
    }

    /// Consumes this keyword if it is the current token.
    pub(super) fn take_word(&mut self, word: &str) -> bool {
        let is_next = self.is_word(0, word);
        self.position += usize::from(is_next);
        is_next
    }

    /// Consumes this keyword, or fails.
    pub(super) fn expect_word(&mut self, word: &'static str) -> Result<(), Malformed> {
        if self.take_word(word) { Ok(()) } else { Err(Malformed::Expected(word)) }
    }

    /// Consumes a name: a word that is not a keyword, or any text in double quotes.
    pub(super) fn name(&mut self) -> Result<String, Malformed> {
        let name = match self.peek(0) {
            Token::Quoted(name) => name.clone(),
            Token::Word(word) if !is_keyword(word) => word.clone(),
            Token::Word(_) => return Err(Malformed::Keyword),
            Token::Text(_)
            | Token::Number(_)
            | Token::Symbol(_)
            | Token::Parameter
            | Token::End => {
                return Err(Malformed::Expected("identifier for simple path"));
            }
        };
        self.step();
        Ok(name)
    }

    /// The value of the next question mark. If no parameter remains, [`Cursor::end`] reports the wrong count, so that
    /// syntax errors take precedence.
    pub(super) fn parameter(&mut self) -> AttributeValue {
        let value = self.parameters.get(self.used).cloned().unwrap_or(AttributeValue::Null);
        self.used += 1;
        value
    }

    /// Runs `read` one nesting level deeper.
    pub(super) fn parse_nested<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, StatementError>,
    ) -> Result<T, StatementError> {
        if self.depth == DEPTH_MAX {
            return Err(Malformed::TooDeep.into());
        }
        self.depth += 1;
        let read = read(self);
        self.depth -= 1;
        read
    }

    /// Checks that no tokens and no parameters remain. The statement may end with one semicolon.
    pub(super) fn end(&mut self) -> Result<(), StatementError> {
        self.take_symbol(";");
        if *self.peek(0) != Token::End {
            return Err(Malformed::Trailing.into());
        }
        if self.used != self.parameters.len() {
            return Err(StatementError::ParameterCount);
        }
        Ok(())
    }
}

pub(super) fn is_keyword(word: &str) -> bool {
    KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(word))
}
