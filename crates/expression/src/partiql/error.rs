//! The errors of a statement that do not depend on its table.
//!
//! The prefix of [`StatementError::Malformed`], the texts `Expected data manipulation` and `Unexpected keyword`, and
//! the message about the number of parameters are DynamoDB's, as its clients report them. The other texts are ours.

use meridian_model::NumberError;

use crate::error::ExpressionError;

/// Why a statement is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StatementError {
    /// The text is not a statement.
    #[error("Statement wasn't well formed, can't be processed: {0}")]
    Malformed(#[from] Malformed),
    /// DynamoDB's statements do not support a feature that PartiQL has, or that a client may expect.
    #[error("Unsupported in a statement: {0}")]
    Unsupported(String),
    /// There are more or fewer parameters than question marks.
    #[error("Number of parameters in request and statement don't match.")]
    ParameterCount,
    /// A set has no members. The spelling of the message is DynamoDB's.
    #[error("One or more parameter values were invalid: An string set  may not be empty")]
    EmptySet,
    /// A set names a member twice.
    #[error("One or more parameter values were invalid: Input collection contains duplicates.")]
    DuplicateMember,
    /// A set has members of different types, or of a type that sets do not allow.
    #[error(
        "One or more parameter values were invalid: The members of a set must be all strings, all numbers or all binaries"
    )]
    MemberType,
    /// A tuple names an attribute twice.
    #[error("One or more parameter values were invalid: Duplicate attribute name: {0}")]
    DuplicateName(String),
    /// An attribute has no name.
    #[error("Empty attribute name")]
    EmptyName,
    /// Lists and tuples are nested too deep.
    #[error(
        "Nesting Levels have exceeded supported limits: Attributes in the item have nested levels beyond supported limit"
    )]
    TooDeep,
    /// A number is out of range or too precise.
    #[error(transparent)]
    Number(#[from] NumberError),
    /// A condition or an update fails the validation that applies to a client's expression.
    #[error(transparent)]
    Expression(#[from] ExpressionError),
}

/// What is wrong with the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The text is not a known statement, or an `UPDATE` has no `SET` or `REMOVE` clause.
    #[error("Expected data manipulation")]
    Manipulation,
    /// A keyword appears where a name or a value is expected.
    #[error("Unexpected keyword")]
    Keyword,
    /// Tokens follow the end of the statement.
    #[error("Unexpected token after expression")]
    Trailing,
    /// A symbol appears where a name or a value is expected.
    #[error("Unexpected term")]
    Term,
    /// The grammar requires the named element here.
    #[error("Expected {0}")]
    Expected(&'static str),
    /// A character that is not valid in any statement.
    #[error("Unexpected character: {0}")]
    Character(char),
    /// A quoted string or name is not closed.
    #[error("Unexpected end of a quoted text")]
    Unclosed,
    /// A comment is not closed.
    #[error("Unexpected end of a comment")]
    UnclosedComment,
    /// A list index beyond 31 bits or with a fraction.
    #[error("List index is not within the allowable range: [{0}]")]
    Index(String),
    /// Parentheses, `NOT`s or functions are nested too deep.
    #[error("Too many nesting levels")]
    TooDeep,
}
