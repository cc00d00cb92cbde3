//! The DynamoDB API of one region, with the credentials of one session.

use crate::access::credentials::Credentials;
use crate::command_line;
use meridian_client::dynamo::{Operation, Outcome, error_message};
use meridian_client::json::{list, text};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// Bounds the wait for a node that has failed since its last poll.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// The error of a request to the DynamoDB API.
#[derive(Debug)]
pub struct RequestError {
    /// The name of the API's error, if a node returned one.
    code: Option<String>,
    /// The text for the user, which includes the code.
    pub message: String,
}

impl RequestError {
    pub fn has_code(&self, code: &str) -> bool {
        self.code.as_deref() == Some(code)
    }
}

impl From<String> for RequestError {
    fn from(message: String) -> RequestError {
        RequestError { code: None, message }
    }
}

impl From<RequestError> for String {
    fn from(error: RequestError) -> String {
        error.message
    }
}

pub struct Api<'a> {
    pub credentials: &'a Credentials,
    pub region: &'a str,
    /// The client URLs of the ready nodes. There is at least one.
    pub endpoints: Vec<&'a str>,
}

impl Api<'_> {
    /// Another node is tried only if the request was certainly not sent.
    pub async fn call(&self, operation: Operation, request: &Value) -> Result<Value, RequestError> {
        for url in &self.endpoints {
            let client =
                self.credentials.api(url, self.region).map_err(|error| error.to_string())?;
            let is_read = ["Describe", "Get", "List", "Query", "Scan"]
                .iter()
                .any(|verb| operation.name().starts_with(verb));
            let outcome = match is_read {
                true => timeout(READ_TIMEOUT, client.call(operation, request)).await,
                false => Ok(client.call(operation, request).await),
            };
            return match outcome.map_err(|_| format!("{} did not respond in time.", self.region))? {
                Outcome::Ok(response) => Ok(response),
                Outcome::NotSent(_) => continue,
                Outcome::Failed { code, body } => {
                    let message = error_message(&body).or(body.as_str());
                    let message = format!("{code}: {}", message.unwrap_or_default());
                    Err(RequestError { code: Some(code), message })
                }
                Outcome::Unknown(reason) => Err(format!(
                    "The outcome of {} is unknown ({reason}). Check whether it was applied before you retry.",
                    operation.name()
                )
                .into()),
            };
        }
        Err(format!("No node of {} accepts connections.", self.region).into())
    }

    pub async fn describe(&self, table: &str) -> Result<Value, RequestError> {
        let mut response =
            self.call(Operation::DescribeTable, &json!({"TableName": table})).await?;
        Ok(response.get_mut("Table").map(Value::take).unwrap_or_default())
    }

    /// The state of point-in-time recovery.
    pub async fn recovery(&self, table: &str) -> Result<Value, RequestError> {
        let response =
            self.call(Operation::DescribeContinuousBackups, &json!({"TableName": table})).await?;
        Ok(response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"].clone())
    }

    /// A strongly consistent read.
    pub async fn item(&self, table: &str, key: &Value) -> Result<Option<Value>, RequestError> {
        let mut response = self.call(Operation::GetItem, &get_item(table, key)).await?;
        Ok(response.get_mut("Item").map(Value::take))
    }

    pub fn command(&self, operation: Operation, request: &Value) -> String {
        let endpoint = self.endpoints.first().copied().unwrap_or_default();
        command_line::aws_cli_command(operation, request, endpoint, self.region)
    }
}

pub fn get_item(table: &str, key: &Value) -> Value {
    json!({"TableName": table, "Key": key, "ConsistentRead": true})
}

/// The names of the key attributes in the description of a table or an index, the partition key first.
pub fn key_names(description: &Value) -> Vec<&str> {
    list(description, "KeySchema").iter().map(|part| text(part, "AttributeName")).collect()
}

/// The type of a key attribute: `S`, `N` or `B`.
pub fn key_type<'a>(table: &'a Value, name: &str) -> &'a str {
    let definition = list(table, "AttributeDefinitions")
        .iter()
        .find(|attribute| attribute["AttributeName"] == name);
    definition.map_or("S", |attribute| text(attribute, "AttributeType"))
}

/// The key of an item, or `None` if the item lacks a key attribute.
pub fn key_of(table: &Value, item: &Value) -> Option<Value> {
    key_names(table).into_iter().map(|name| Some((name, item.get(name)?.clone()))).collect()
}

/// The global and local indexes in the description of a table.
pub fn indexes(table: &Value) -> impl Iterator<Item = (&'static str, &Value)> {
    let global = list(table, "GlobalSecondaryIndexes").iter().map(|index| ("global", index));
    global.chain(list(table, "LocalSecondaryIndexes").iter().map(|index| ("local", index)))
}

/// Parses an object in DynamoDB's JSON. Its numbers and binary values are strings, so they are never converted.
pub fn parse_object(label: &str, json: &str) -> Result<Value, String> {
    match serde_json::from_str(json) {
        Ok(object @ Value::Object(_)) => Ok(object),
        Ok(_) => {
            Err(format!("The {label} must be a JSON object, such as {{\"id\": {{\"S\": \"a\"}}}}."))
        }
        Err(error) => Err(format!("The {label} is not valid JSON: {error}.")),
    }
}

/// Identifies the content of an item, to detect a change while it is being edited.
pub fn fingerprint(item: &Value) -> String {
    use std::hash::{DefaultHasher, Hash as _, Hasher as _};
    let mut hasher = DefaultHasher::new();
    item.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}
