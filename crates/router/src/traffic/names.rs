//! Parses an item request for its tables, where `search` does not apply. Unlike [`named_tables`], it validates nothing
//! and builds no items.
//!
//! Tested below.

use meridian_api::named_tables;
use meridian_wire::Operation;
use meridian_wire::json::{Kind, Reader};
use std::borrow::Cow;

/// No valid request has more parts.
const TABLES_MAX: usize = 100;
/// A request, a part of its transaction, and the action of that part.
const DEPTH_MAX: usize = 3;

/// The `TableName` of a request for one table. The rest of the body is not parsed.
pub(super) fn single_table(body: &[u8]) -> Option<Cow<'_, str>> {
    let mut reader = Reader::new(body).ok()?;
    let mut first = true;
    reader.enter_object().ok()?;
    while reader.next_key(&mut first).ok()?? != "TableName" {
        reader.skip().ok()?;
    }
    reader.string().ok()
}

/// What a batch, a transaction or a PartiQL statement names.
#[derive(Debug, Default)]
pub(super) struct Named<'b> {
    /// Distinct names or ARNs, as the client wrote them.
    pub(super) tables: Vec<Cow<'b, str>>,
    has_statement: bool,
    pub(super) has_writing_statement: bool,
}

impl<'b> Named<'b> {
    pub(super) fn of(operation: Operation, body: &'b [u8]) -> Option<Self> {
        let mut named = Named::default();
        named.read_object(&mut Reader::new(body).ok()?, 1)?;
        if named.has_statement {
            named.tables = named_tables(operation, body).into_iter().map(Cow::Owned).collect();
        }
        Some(named)
    }

    fn read_object(&mut self, reader: &mut Reader<'b>, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }
        let mut first = true;
        reader.enter_object().ok()?;
        while let Some(member) = reader.next_key(&mut first).ok()? {
            // A client may write an absent member as null.
            if reader.kind().ok()? == Kind::Null {
                reader.skip().ok()?;
                continue;
            }
            match &*member {
                "TableName" => self.add(reader.string().ok()?)?,
                "RequestItems" => self.read_request_items(reader)?,
                "Statement" => self.add_statement(&reader.string().ok()?),
                "TransactItems" | "TransactStatements" | "Statements" => {
                    let mut first = true;
                    reader.enter_array().ok()?;
                    while reader.next_element(&mut first).ok()? {
                        self.read_object(reader, depth + 1)?;
                    }
                }
                "Put" | "Delete" | "Update" | "ConditionCheck" | "Get" => {
                    self.read_object(reader, depth + 1)?
                }
                _ => reader.skip().ok()?,
            }
        }
        Some(())
    }

    fn read_request_items(&mut self, reader: &mut Reader<'b>) -> Option<()> {
        let mut first = true;
        reader.enter_object().ok()?;
        while let Some(table) = reader.next_key(&mut first).ok()? {
            self.add(table)?;
            reader.skip().ok()?;
        }
        Some(())
    }

    pub(super) fn add(&mut self, table: Cow<'b, str>) -> Option<()> {
        if !self.tables.contains(&table) {
            self.tables.push(table);
        }
        (self.tables.len() <= TABLES_MAX).then_some(())
    }

    pub(super) fn add_statement(&mut self, text: &str) {
        let verb = text.trim_start().get(..6).unwrap_or_default();
        self.has_statement = true;
        self.has_writing_statement |= !verb.eq_ignore_ascii_case("select");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tables(operation: Operation, body: &str) -> Option<String> {
        Some(Named::of(operation, body.as_bytes())?.tables.join(" "))
    }

    #[test]
    fn an_attribute_is_not_mistaken_for_the_table() {
        let body = br#"{"Item": {"TableName": {"S": "secret"}}, "TableName": "orders"}"#;
        assert_eq!(single_table(body).unwrap(), "orders");
        assert_eq!(single_table(br#"{"Item": {"TableName": "secret"}}"#), None);
    }

    #[test]
    fn every_table_of_a_request_is_found_once() {
        let batch = r#"{"RequestItems": {"one": [{"PutRequest": {}}], "two": []}}"#;
        assert_eq!(tables(Operation::BatchWriteItem, batch).unwrap(), "one two");
        let transaction = r#"{"TransactItems": [{"Put": {"Item": {"TableName": {"S": "x"}}, "TableName": "one"}},
            {"Put": null, "ConditionCheck": {"TableName": "two"}}, {"Delete": {"TableName": "one"}}]}"#;
        assert_eq!(tables(Operation::TransactWriteItems, transaction).unwrap(), "one two");
        let statements = r#"{"Statements": [{"Statement": "SELECT * FROM one WHERE k = 1"},
            {"Statement": "DELETE FROM two WHERE k = 1"}]}"#;
        assert_eq!(tables(Operation::BatchExecuteStatement, statements).unwrap(), "one two");
    }

    #[test]
    fn a_select_is_not_a_write() {
        let writes = |text: &str| {
            let body = format!(r#"{{"Statement": "{text}"}}"#);
            Named::of(Operation::ExecuteStatement, body.as_bytes()).unwrap().has_writing_statement
        };
        assert!(!writes(" select * from one"));
        assert!(writes("DELETE FROM one WHERE k = 1"));
    }

    #[test]
    fn deep_nesting_is_refused() {
        assert_eq!(tables(Operation::TransactWriteItems, &r#"{"Put":"#.repeat(100_000)), None);
    }
}
