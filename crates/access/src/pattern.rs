//! Patterns in a policy, with wildcards and with variables that the request supplies.
//!
//! # Invariants
//!
//! - A variable's value is matched literally, so an asterisk in it is not a wildcard.
//! - A variable without a value matches nothing. This is reported separately, because a caller that
//!   negates the result must know.

use crate::context::{Key, RequestContext};
use crate::document::PolicyError;

/// Whether a string matches a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Match {
    Yes,
    No,
    /// A variable has no value in this request.
    Unresolved,
}

impl Match {
    fn of(matches: bool) -> Self {
        if matches { Match::Yes } else { Match::No }
    }

    /// Combines the results of several patterns, of which at least one must match.
    pub fn any(results: impl Iterator<Item = Match>) -> Self {
        let mut combined = Match::No;
        for result in results {
            match result {
                Match::Yes => return Match::Yes,
                Match::Unresolved => combined = Match::Unresolved,
                Match::No => {}
            }
        }
        combined
    }

    /// Combines the results of several patterns that must all match.
    pub fn all(results: impl Iterator<Item = Match>) -> Self {
        let mut combined = Match::Yes;
        for result in results {
            match result {
                Match::No => return Match::No,
                Match::Unresolved => combined = Match::Unresolved,
                Match::Yes => {}
            }
        }
        combined
    }
}

/// How many of the strings that begin with a prefix must match a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    AtLeastOne,
    Every,
}

/// The number of colon-separated parts of an ARN.
pub const ARN_PARTS: usize = 6;
/// The index of the service among the parts of an ARN.
const ARN_SERVICE: usize = 2;
/// The initial capacity for tokens, which suffices for the ARN of a table.
const TOKENS_CAPACITY: usize = 96;
/// The maximum length of the name of an index (AWS: naming rules).
const NAME_CHARACTERS_MAX: usize = 255;

/// How the characters of a pattern are interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Style {
    /// Whether `*` and `?` are wildcards.
    pub has_wildcards: bool,
    /// Whether matching ignores case.
    pub any_case: bool,
}

impl Style {
    pub const LIKE: Style = Style { has_wildcards: true, any_case: false };
    pub const EXACT: Style = Style { has_wildcards: false, any_case: false };
    pub const ANY_CASE: Style = Style { has_wildcards: false, any_case: true };
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    /// `*`
    Any,
    /// `?`
    One,
    /// `${key, 'default'}`
    Variable {
        key: Key,
        default: Option<String>,
    },
}

/// A string pattern with wildcards and variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    parts: Vec<Part>,
    any_case: bool,
}

impl Pattern {
    pub fn parse(text: &str, style: Style) -> Result<Self, PolicyError> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            if let Some(variable) = rest.strip_prefix("${") {
                let (name, after) = variable.split_once('}').ok_or_else(|| {
                    PolicyError::new(format!("the variable \"{rest}\" is not closed"))
                })?;
                match name {
                    "*" | "?" | "$" => add_text(&mut parts, name),
                    name => parts.push(variable_of(name)?),
                }
                rest = after;
                continue;
            }
            let (character, after) = rest.split_at(first.len_utf8());
            match first {
                '*' if style.has_wildcards => parts.push(Part::Any),
                '?' if style.has_wildcards => parts.push(Part::One),
                _ => add_text(&mut parts, character),
            }
            rest = after;
        }
        Ok(Pattern { parts, any_case: style.any_case })
    }

    /// Splits the pattern at its first colons into at most `count` patterns.
    pub fn split(self, count: usize) -> Vec<Pattern> {
        let Pattern { parts, any_case } = self;
        let mut split = vec![Vec::new()];
        for part in parts {
            let Part::Text(text) = part else {
                split.last_mut().expect("the list starts with one element").push(part);
                continue;
            };
            let mut pieces = text.splitn(count + 1 - split.len(), ':');
            let first = pieces.next().unwrap_or_default();
            add_text(split.last_mut().expect("the list starts with one element"), first);
            for piece in pieces {
                let mut next = Vec::new();
                add_text(&mut next, piece);
                split.push(next);
            }
        }
        split.into_iter().map(|parts| Pattern { parts, any_case }).collect()
    }

    pub fn is_any(&self) -> bool {
        self.parts == [Part::Any]
    }

    /// The parts between the wildcards and variables.
    pub fn literals(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().filter_map(|part| match part {
            Part::Text(text) => Some(text.as_str()),
            Part::Any | Part::One | Part::Variable { .. } => None,
        })
    }

    pub fn variables(&self) -> impl Iterator<Item = &Key> {
        self.parts.iter().filter_map(|part| match part {
            Part::Variable { key, .. } => Some(key),
            Part::Text(_) | Part::Any | Part::One => None,
        })
    }

    pub fn matches(&self, value: &str, context_keys: &RequestContext<'_>) -> Match {
        if let ([Part::Text(text)], false) = (self.parts.as_slice(), self.any_case) {
            return Match::of(text == value);
        }
        let Some(tokens) = self.tokens(context_keys) else { return Match::Unresolved };
        Match::of(matches(&tokens, &characters(value, self.any_case)))
    }

    /// Whether a string matches for some values of the variables.
    pub fn may_match(&self, value: &str) -> bool {
        matches(&self.open_tokens(), &characters(value, self.any_case))
    }

    /// Like [`Pattern::may_match`], for `prefix` followed by some name whose characters satisfy `is_of_name`.
    pub fn may_match_name_after(&self, prefix: &str, is_of_name: impl Fn(char) -> bool) -> bool {
        let tokens = self.open_tokens();
        let prefix = characters(prefix, self.any_case);
        if tokens.last() == Some(&Token::Any) && matches(&tokens, &prefix) {
            return true;
        }
        let fits_name = |token: &Token| match token {
            Token::Character(character) => is_of_name(*character),
            Token::Any | Token::One => true,
        };
        let of_name = tokens.iter().rev().take(NAME_CHARACTERS_MAX).take_while(|it| fits_name(it));
        (1..=of_name.count()).any(|count| matches(&tokens[..tokens.len() - count], &prefix))
    }

    /// The pattern with `*` in place of each variable.
    fn open_tokens(&self) -> Vec<Token> {
        let mut tokens = Vec::with_capacity(TOKENS_CAPACITY);
        for part in &self.parts {
            match part {
                Part::Any | Part::Variable { .. } => tokens.push(Token::Any),
                Part::One => tokens.push(Token::One),
                Part::Text(text) => {
                    tokens
                        .extend(characters(text, self.any_case).into_iter().map(Token::Character));
                }
            }
        }
        tokens
    }

    /// Whether the ARNs that begin with a prefix match. The prefix ends within the ARN's last part.
    pub fn matches_arns_under(
        &self,
        prefix: &str,
        extent: Extent,
        context_keys: &RequestContext<'_>,
    ) -> Match {
        // Match part by part. Otherwise `arn:*:dynamodb:*:*:table/t` would match an object with colons in its key.
        let parts = self.clone().split(ARN_PARTS);
        let values: Vec<&str> = prefix.splitn(ARN_PARTS, ':').collect();
        let ([leading @ .., last], [values @ .., rest]) = (&parts[..], &values[..]) else {
            return Match::No;
        };
        if leading.len() != values.len() {
            // A pattern with fewer parts is matched as a whole, unless it names another service.
            let service = leading.iter().zip(values).nth(ARN_SERVICE);
            if service.is_some_and(|(part, value)| part.matches(value, context_keys) == Match::No) {
                return Match::No;
            }
            return self.matches_under(prefix, extent, context_keys);
        }
        let leading =
            leading.iter().zip(values).map(|(part, value)| part.matches(value, context_keys));
        Match::all(leading.chain([last.matches_under(rest, extent, context_keys)]))
    }

    fn matches_under(
        &self,
        prefix: &str,
        extent: Extent,
        context_keys: &RequestContext<'_>,
    ) -> Match {
        let Some(tokens) = self.tokens(context_keys) else { return Match::Unresolved };
        let prefix = characters(prefix, self.any_case);
        Match::of(match extent {
            Extent::Every => tokens.last() == Some(&Token::Any) && matches(&tokens, &prefix),
            Extent::AtLeastOne => can_begin_with(&tokens, &prefix),
        })
    }

    /// The pattern with its variables filled in; none if one has no value.
    fn tokens(&self, context_keys: &RequestContext<'_>) -> Option<Vec<Token>> {
        let mut tokens = Vec::with_capacity(TOKENS_CAPACITY);
        for part in &self.parts {
            let text = match part {
                Part::Any => {
                    tokens.push(Token::Any);
                    continue;
                }
                Part::One => {
                    tokens.push(Token::One);
                    continue;
                }
                Part::Text(text) => text,
                Part::Variable { key, default } => {
                    context_keys.values(key).first().or(default.as_ref())?
                }
            };
            tokens.extend(characters(text, self.any_case).into_iter().map(Token::Character));
        }
        Some(tokens)
    }
}

fn add_text(parts: &mut Vec<Part>, text: &str) {
    match parts.last_mut() {
        Some(Part::Text(known)) => known.push_str(text),
        _ if text.is_empty() => {}
        _ => parts.push(Part::Text(text.to_owned())),
    }
}

/// Reads `key` or `key, 'default'`.
fn variable_of(text: &str) -> Result<Part, PolicyError> {
    let (name, default) =
        text.split_once(',').map_or((text, None), |(name, default)| (name, Some(default)));
    let default = default.map(|default| {
        let quoted = default.trim().strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
        quoted.map(str::to_owned).ok_or_else(|| {
            PolicyError::new(format!(
                "the default of the variable \"${{{text}}}\" needs single quotes"
            ))
        })
    });
    let key = Key::parse(name.trim()).filter(|key| !key.has_many_values()).ok_or_else(|| {
        PolicyError::new(format!("the variable \"${{{name}}}\" is not supported"))
    })?;
    Ok(Part::Variable { key, default: default.transpose()? })
}

fn characters(text: &str, any_case: bool) -> Vec<char> {
    let mut characters = Vec::with_capacity(text.len());
    if any_case {
        characters.extend(text.chars().flat_map(char::to_lowercase));
    } else {
        characters.extend(text.chars());
    }
    characters
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Token {
    Character(char),
    Any,
    One,
}

/// Whether `text` matches. At each mismatch, the search backtracks to the last `*`, which consumes one more character.
fn matches(tokens: &[Token], text: &[char]) -> bool {
    let mut token = 0;
    let mut position = 0;
    let mut last_any: Option<(usize, usize)> = None;
    while position < text.len() {
        match tokens.get(token) {
            Some(Token::Any) => {
                last_any = Some((token, position));
                token += 1;
            }
            Some(Token::One) => {
                token += 1;
                position += 1;
            }
            Some(Token::Character(wanted)) if *wanted == text[position] => {
                token += 1;
                position += 1;
            }
            Some(Token::Character(_)) | None => {
                let Some((any, start)) = last_any else { return false };
                last_any = Some((any, start + 1));
                token = any + 1;
                position = start + 1;
            }
        }
    }
    tokens[token..].iter().all(|token| *token == Token::Any)
}

/// Whether any string that matches begins with `prefix`.
fn can_begin_with(tokens: &[Token], prefix: &[char]) -> bool {
    let mut tokens = tokens.iter();
    for character in prefix {
        match tokens.next() {
            Some(Token::Any) => return true,
            Some(Token::One) => {}
            Some(Token::Character(wanted)) if wanted == character => {}
            Some(Token::Character(_)) | None => return false,
        }
    }
    true
}

/// A pattern with wildcards but without variables.
pub struct Wildcards(Vec<Token>);

impl Wildcards {
    pub fn new(text: &str) -> Self {
        let token = |character| match character {
            '*' => Token::Any,
            '?' => Token::One,
            other => Token::Character(other),
        };
        Wildcards(characters(text, true).into_iter().map(token).collect())
    }

    pub fn match_ignoring_case(&self, value: &str) -> bool {
        matches(&self.0, &characters(value, true))
    }
}
