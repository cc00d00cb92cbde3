//! An action that has been validated and not yet performed.

use meridian_client::dynamo::Operation;
use serde_json::Value;

pub struct Plan {
    pub title: String,
    pub explanation: &'static str,
    /// The name that the user must type, because the action is destructive.
    pub confirmation: Option<String>,
    pub work: Work,
}

pub enum Work {
    /// The arguments of `meridian admin`.
    Admin(Vec<String>),
    /// The same for a rewind. A preview has the link to the page that confirms it.
    Rewind { words: Vec<String>, review: Option<String> },
    /// The position among the installed scenarios, and the region to disrupt.
    Drill { scenario: usize, region: String },
    /// A request of the DynamoDB API, and the page that shows its result.
    Request { region: String, operation: Operation, request: Value, next: String },
}

impl Plan {
    pub fn new(title: String, explanation: &'static str, work: Work) -> Plan {
        Plan { title, explanation, confirmation: None, work }
    }

    pub fn confirmed_by(self, name: &str) -> Plan {
        Plan { confirmation: Some(name.to_owned()), ..self }
    }
}
