//! What a simulation reports when it fails.

/// A guarantee that the system violated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub property: &'static str,
    pub detail: String,
}
