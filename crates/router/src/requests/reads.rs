//! Classifies requests by what they need of a region.

use meridian_wire::Operation;
use serde::Deserialize;
use serde_json::Value;

/// Whether an operation changes nothing, so that it may be sent twice.
pub(crate) fn is_read(target: &str) -> bool {
    let operation = target.rsplit_once('.').map_or("", |(_, operation)| operation);
    ["Get", "BatchGet", "TransactGet", "Query", "Scan", "Search", "Describe", "List"]
        .iter()
        .any(|prefix| operation.starts_with(prefix))
}

/// The statements of a PartiQL request, or one element of its list.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Statements {
    statement: Option<String>,
    #[serde(default, alias = "TransactStatements")]
    statements: Vec<Statements>,
}

impl Statements {
    fn are_selects(&self) -> bool {
        let Some(text) = &self.statement else {
            return !self.statements.is_empty() && self.statements.iter().all(Self::are_selects);
        };
        let verb = text.trim_start().get(..6).unwrap_or_default();
        verb.eq_ignore_ascii_case("select") && self.statements.is_empty()
    }
}

/// Whether a request consists only of PartiQL statements that read. A malformed request counts as a write.
pub(crate) fn is_select(operation: Operation, body: &[u8]) -> bool {
    let is_partiql = matches!(
        operation,
        Operation::ExecuteStatement
            | Operation::BatchExecuteStatement
            | Operation::ExecuteTransaction
    );
    is_partiql && serde_json::from_slice::<Statements>(body).is_ok_and(|it| it.are_selects())
}

/// Whether a request neither writes nor needs the latest writes. PartiQL statements are not inspected.
pub(crate) fn is_eventual_read(operation: Operation, body: &[u8]) -> bool {
    let is_strong = |part: &Value| part["ConsistentRead"] == true;
    let request = || serde_json::from_slice::<Value>(body).unwrap_or_default();
    match operation {
        Operation::GetItem | Operation::Query | Operation::Scan => !is_strong(&request()),
        Operation::BatchGetItem => {
            !request()["RequestItems"].as_object().is_some_and(|all| all.values().any(is_strong))
        }
        Operation::TransactGetItems => false,
        _ => is_read(&operation.target()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_requests_whose_statements_all_select_are_reads() {
        let select = json!({"Statement": " select * FROM t", "Parameters": [{"S": "x"}]});
        let delete = json!({"Statement": "DELETE FROM t WHERE k = 1"});
        let reads = |operation, body: &Value| is_select(operation, body.to_string().as_bytes());
        assert!(reads(Operation::ExecuteStatement, &select));
        assert!(!reads(Operation::ExecuteStatement, &delete));
        assert!(!reads(Operation::PutItem, &select));
        for (operation, list) in [
            (Operation::BatchExecuteStatement, "Statements"),
            (Operation::ExecuteTransaction, "TransactStatements"),
        ] {
            assert!(reads(operation, &json!({list: [select, select]})));
            assert!(!reads(operation, &json!({list: [select, delete]})));
            assert!(!reads(operation, &json!({"Statement": "SELECT * FROM t", list: [delete]})));
        }
        let repeated = br#"{"Statement": "SELECT * FROM t", "Statement": "DELETE FROM t"}"#;
        assert!(!is_select(Operation::ExecuteStatement, repeated));
    }
}
