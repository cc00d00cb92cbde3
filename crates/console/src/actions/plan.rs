//! An action that has been validated and not yet performed.

use meridian_client::dynamo::Operation;
use serde_json::Value;

pub struct Plan {
    pub title: String,
    pub explanation: &'static str,
    /// The name that the user must type, because the action is destructive.
    pub confirmation: Option<String>,
    /// What the action would do in the cluster's present state, in sentences.
    pub steps: Vec<String>,
    pub warnings: Vec<String>,
    /// Why the action cannot be performed now.
    pub obstacles: Vec<String>,
    pub work: Work,
}

pub enum Work {
    /// The arguments of `meridian`.
    Command(Vec<String>),
    /// The arguments of `meridian` that protect a table, and the link to the table's page.
    Protect { words: Vec<String>, table_page: String },
    /// The arguments of `meridian admin` for a rewind. For a preview, `review` links to the page that confirms the
    /// rewind.
    Rewind { words: Vec<String>, review: Option<String> },
    /// The index of an installed scenario, and the region to disrupt.
    Drill { scenario: usize, region: String },
    /// `meridian report` on this period, which is an age or `all`.
    Report { period: &'static str },
    /// A request of the DynamoDB API, and the page that shows its result.
    Request { region: String, operation: Operation, request: Value, next: String },
}

impl Plan {
    pub fn new(title: String, explanation: &'static str, work: Work) -> Plan {
        Plan {
            title,
            explanation,
            confirmation: None,
            steps: Vec::new(),
            warnings: Vec::new(),
            obstacles: Vec::new(),
            work,
        }
    }

    pub fn confirmed_by(self, name: &str) -> Plan {
        Plan { confirmation: Some(name.to_owned()), ..self }
    }
}
