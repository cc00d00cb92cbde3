//! Finds the tables of a request that has succeeded in all its parts, by searching its bytes. Parsing a batch would cost
//! half as much as forwarding it.
//!
//! The search relies on the node's validation: an attribute's value is an object, and a quote within a string is
//! escaped. Where it returns `None`, the caller parses the request.
//!
//! Tested below, against the parser.

use super::names::Named;
use memchr::memmem::Finder;
use memchr::{memchr, memchr_iter, memchr2, memrchr};
use meridian_wire::Operation;
use meridian_wire::json::Reader;
use std::borrow::Cow;
use std::sync::LazyLock;

static TABLE_NAME: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""TableName""#));
static STATEMENT: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""Statement""#));

/// The length of `"SS"`, the longest type of a value that is an array. The name of a table is longer.
const TYPE_LITERAL_BYTES_MAX: usize = 4;

/// The `TableName` of a request for one table.
pub(super) fn single_table(body: &[u8]) -> Option<Cow<'_, str>> {
    let mut rest = body;
    decode(leading_literal(next_string_value(&mut rest, &TABLE_NAME)?)?)
}

/// The first table that a request seems to name. The request has not been validated, so this is only a guess.
pub(crate) fn first_table(operation: Operation, body: &[u8]) -> Option<Cow<'_, str>> {
    match operation {
        Operation::BatchWriteItem
        | Operation::BatchGetItem
        | Operation::ExecuteStatement
        | Operation::BatchExecuteStatement
        | Operation::ExecuteTransaction => named(operation, body)?.tables.into_iter().next(),
        _ => single_table(body),
    }
}

/// What a batch, a transaction or a PartiQL statement names.
pub(super) fn named(operation: Operation, body: &[u8]) -> Option<Named<'_>> {
    let mut named = Named::default();
    match operation {
        Operation::BatchWriteItem => add_written_tables(&mut named, body)?,
        Operation::BatchGetItem => add_read_tables(&mut named, body)?,
        Operation::TransactGetItems | Operation::TransactWriteItems => {
            for_each_string(body, &TABLE_NAME, |table| named.add(table))?;
        }
        _ => for_each_string(body, &STATEMENT, |text| {
            named.add_statement(&text);
            named.add(match text {
                Cow::Borrowed(text) => Cow::Borrowed(statement_table(text)?),
                Cow::Owned(text) => Cow::Owned(statement_table(&text)?.to_owned()),
            })
        })?,
    }
    (!named.tables.is_empty()).then_some(named)
}

/// Finds each `"table": [`.
fn add_written_tables<'b>(named: &mut Named<'b>, body: &'b [u8]) -> Option<()> {
    for member in array_members(body) {
        if member.name.len() > TYPE_LITERAL_BYTES_MAX {
            named.add(decode(member.name)?)?;
        }
    }
    Some(())
}

/// Finds each `"table": {"Keys": [`, and fails if another member precedes the keys.
fn add_read_tables<'b>(named: &mut Named<'b>, body: &'b [u8]) -> Option<()> {
    for keys in array_members(body).filter(|it| it.name == br#""Keys""#) {
        let table = Member::ending(keys.before.trim_ascii_end().strip_suffix(b"{")?)?;
        named.add(decode(table.name)?)?;
    }
    Some(())
}

struct Member<'b> {
    /// The text that precedes the name.
    before: &'b [u8],
    /// With its quotes.
    name: &'b [u8],
}

impl<'b> Member<'b> {
    /// The member whose name and colon end `text`. `None` if `text` ends within a string.
    fn ending(text: &'b [u8]) -> Option<Self> {
        let text = text.trim_ascii_end().strip_suffix(b":")?.trim_ascii_end();
        let unclosed = text.strip_suffix(b"\"").filter(|it| !it.ends_with(b"\\"))?;
        let start = memrchr(b'"', unclosed)?;
        let name = text.get(start..)?;
        // If a string begins with a colon, these quotes enclose the punctuation between two strings.
        let is_name =
            name.get(1).is_some_and(|it| it.is_ascii_alphanumeric() || b"_-.".contains(it));
        is_name.then_some(Member { before: text.get(..start)?, name })
    }
}

fn array_members(body: &[u8]) -> impl Iterator<Item = Member<'_>> {
    memchr_iter(b'[', body).filter_map(move |offset| Member::ending(body.get(..offset)?))
}

/// Visits the strings that are the values of the members with this name, except immediate repetitions.
fn for_each_string<'b>(
    body: &'b [u8],
    name: &Finder<'_>,
    mut visit: impl FnMut(Cow<'b, str>) -> Option<()>,
) -> Option<()> {
    let mut rest = body;
    let mut previous: Option<&[u8]> = None;
    while let Some(value) = next_string_value(&mut rest, name) {
        if !previous.is_some_and(|literal| value.starts_with(literal)) {
            let literal = leading_literal(value)?;
            visit(decode(literal)?)?;
            previous = Some(literal);
        }
    }
    Some(())
}

/// Advances past the next member name that a string follows, and returns the text from that string on.
fn next_string_value<'b>(rest: &mut &'b [u8], name: &Finder<'_>) -> Option<&'b [u8]> {
    loop {
        let text = *rest;
        let after = text.get(name.find(text)? + name.needle().len()..)?;
        *rest = after;
        if let Some(value) =
            after.trim_ascii_start().strip_prefix(b":").map(<[u8]>::trim_ascii_start)
            && value.starts_with(b"\"")
        {
            return Some(value);
        }
    }
}

/// The string with which `text` begins, with its quotes.
fn leading_literal(text: &[u8]) -> Option<&[u8]> {
    let mut end = 0;
    loop {
        end += 1 + memchr2(b'"', b'\\', text.get(end + 1..)?)?;
        if text.get(end) == Some(&b'"') {
            return text.get(..=end);
        }
        end += 1;
    }
}

fn decode(literal: &[u8]) -> Option<Cow<'_, str>> {
    if memchr(b'\\', literal).is_some() {
        return Reader::new(literal).ok()?.string().ok();
    }
    let [_, content @ .., _] = literal else { return None };
    str::from_utf8(content).ok().map(Cow::Borrowed)
}

/// The name after the first `FROM`, `INTO` or `UPDATE`. These keywords are names only in quotes. `None` if a comment, a
/// string or an unusual character comes first.
fn statement_table(text: &str) -> Option<&str> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$');
    let mut start = 0;
    let mut is_table = false;
    loop {
        let rest = text.as_bytes().get(start..)?;
        start += match rest.first()? {
            b' ' | b'\n' | b'\r' | b'\t' | b'*' | b',' | b'.' | b'(' | b'[' | b']' => 1,
            b'"' => {
                let length = memchr(b'"', rest.get(1..)?)?;
                if is_table {
                    return text.get(start + 1..start + 1 + length);
                }
                length + 2
            }
            first if is_word(first) => {
                let word = rest.split(|byte| !is_word(byte)).next()?;
                if is_table {
                    return text.get(start..start + word.len());
                }
                is_table = word.eq_ignore_ascii_case(b"from")
                    || word.eq_ignore_ascii_case(b"into")
                    || word.eq_ignore_ascii_case(b"update");
                word.len()
            }
            _ => return None,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    /// Compares the search with the parser, on compact and on indented text.
    fn assert_found(operation: Operation, request: &Value) {
        for body in [format!("{request}"), format!("{request:#}")] {
            let mut found = named(operation, body.as_bytes()).expect(&body);
            let mut parsed = Named::of(operation, body.as_bytes()).unwrap();
            found.tables.sort();
            parsed.tables.sort();
            assert_eq!(found.tables, parsed.tables, "{body}");
            assert_eq!(found.has_writing_statement, parsed.has_writing_statement, "{body}");
        }
    }

    proptest! {
        #[test]
        fn no_item_is_mistaken_for_a_table(text in r#"(TableName|Keys|abc|":\[|":"|[\[\]{}":,\\ ]){1,6}"#) {
            let list = json!({"L": [{"S": text}, {"SS": ["a", text]}]});
            let item = json!({"TableName": {"S": text}, "Keys": list, text.as_str(): list});
            let puts = json!([{"PutRequest": {"Item": item}}]);
            let batch = json!({"RequestItems": {"one": puts, "two": puts}});
            assert_found(Operation::BatchWriteItem, &batch);
            let keys = json!({"Keys": [item]});
            let batch = json!({"RequestItems": {"one": keys, "two": keys}});
            assert_found(Operation::BatchGetItem, &batch);
            let put = |table: &str| json!({"Item": item, "TableName": table});
            let parts = ["one", "one", "one-more", "one"].map(|table| json!({"Put": put(table)}));
            assert_found(Operation::TransactWriteItems, &json!({"TransactItems": parts}));
            let single = put("one").to_string();
            assert_eq!(single_table(single.as_bytes()).unwrap(), "one");
        }
    }

    #[test]
    fn the_table_of_every_kind_of_statement_is_found() {
        let texts = [
            "SELECT * FROM one WHERE k = 'FROM other'",
            "select \"from\", \"a\"\" from b\", from_a.b[0]\nfrom \"two.2\".\"index\"",
            "SELECT * FROM three.by_day",
            "INSERT INTO four VALUE {'k': 1}",
            "UPDATE \"five\" SET a = 1 WHERE k = 1",
            "FROM six WHERE k = 1 SET a = 1",
            "DELETE FROM seven WHERE k = 1",
            "EXISTS(SELECT * FROM eight WHERE k = 1)",
        ];
        let statements = texts.map(|text| json!({"Statement": text}));
        for statement in &statements {
            assert_found(Operation::ExecuteStatement, statement);
        }
        assert_found(Operation::BatchExecuteStatement, &json!({"Statements": statements}));
    }

    #[test]
    fn an_unusual_request_is_left_to_the_parser() {
        let comment = br#"{"Statement": "SELECT * /* FROM other */ FROM one"}"#;
        assert!(named(Operation::ExecuteStatement, comment).is_none());
        let late_keys = br#"{"RequestItems": {"one": {"Keys": []}, "two": {"ConsistentRead": true, "Keys": []}}}"#;
        assert!(named(Operation::BatchGetItem, late_keys).is_none());
        let escaped = br#"{"TransactItems": [{"Get": {"\u0054ableName": "one"}}]}"#;
        assert!(named(Operation::TransactGetItems, escaped).is_none());
    }
}
