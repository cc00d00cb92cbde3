//! Functions for parsing the parts of a document, and their errors.

use crate::json::Json;

/// What is wrong with a document, and where.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PolicyError(String);

impl PolicyError {
    pub(crate) fn new(description: impl Into<String>) -> Self {
        PolicyError(description.into())
    }

    /// Prefixes the error with its location in the document.
    pub(crate) fn at(self, place: &str) -> Self {
        PolicyError(format!("{place}: {}", self.0))
    }
}

/// The members of a JSON object, which are removed as they are parsed.
pub(crate) struct Members(Vec<(String, Json)>);

impl Members {
    pub fn of(json: Json, description: &str) -> Result<Self, PolicyError> {
        match json {
            Json::Object(members) => Ok(Members(members)),
            _ => Err(PolicyError::new(format!("{description} must be an object"))),
        }
    }

    pub fn take(&mut self, name: &str) -> Option<Json> {
        let index = self.0.iter().position(|(known, _)| known == name)?;
        Some(self.0.remove(index).1)
    }

    /// Removes a member that must be a string.
    pub fn text(&mut self, name: &str) -> Result<Option<String>, PolicyError> {
        match self.take(name) {
            None => Ok(None),
            Some(Json::Text(text)) => Ok(Some(text)),
            Some(_) => Err(PolicyError::new(format!("{name} must be a string"))),
        }
    }

    /// Rejects any member that was not removed.
    pub fn finish(self) -> Result<(), PolicyError> {
        match self.0.first() {
            None => Ok(()),
            Some((name, _)) => Err(PolicyError::new(format!("\"{name}\" is not a policy element"))),
        }
    }

    pub fn into_inner(self) -> Vec<(String, Json)> {
        self.0
    }
}

/// Parses a string, or a non-empty list of strings.
pub(crate) fn texts(json: Json, name: &str) -> Result<Vec<String>, PolicyError> {
    let invalid = || PolicyError::new(format!("{name} must be a string or a list of strings"));
    let list = match json {
        Json::List(list) if list.is_empty() => {
            return Err(PolicyError::new(format!("{name} must not be empty")));
        }
        Json::List(list) => list,
        value => vec![value],
    };
    let text = |value| if let Json::Text(text) = value { Ok(text) } else { Err(invalid()) };
    list.into_iter().map(text).collect()
}
