//! The conversion of regional tables to strong tables, and back.

use crate::body::{requests, responses};
use serde::{Deserialize, Serialize};

requests!(ConvertRequest, RevertRequest);
responses!(StrongConversion);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ConvertRequest {
    /// Tables of the node's region. Those that are strong already stay as they are.
    pub tables: Vec<String>,
    /// The other regions that serve them: two, or one with a witness.
    pub replicas: Vec<String>,
    pub witness: Option<String>,
    /// Only reports the progress, and is refused if the conversion was cancelled.
    #[serde(default)]
    pub check_only: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RevertRequest {
    /// Strong tables, which only the node's region keeps. Those that are regional already stay as they are.
    pub tables: Vec<String>,
    /// Only reports the progress, and is refused if the reversal was cancelled.
    #[serde(default)]
    pub check_only: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrongConversion {
    pub is_complete: bool,
    /// Describes what remains to be done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
}
