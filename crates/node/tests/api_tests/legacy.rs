//! A request with legacy parameters and the same one with expressions have the same outcome, for
//! every operator, type and missing attribute.
//!
//! The translation here is made from the developer guide ("Legacy conditional parameters") and
//! shares nothing with the server's translation.

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Map, Value, json};
use std::sync::{LazyLock, Mutex, PoisonError};
use tokio::runtime::Runtime;

use crate::api_tests::{Served, ask, told};
use meridian_wire::Operation;

const OPERATORS: [&str; 13] = [
    "EQ",
    "NE",
    "LE",
    "LT",
    "GE",
    "GT",
    "NOT_NULL",
    "NULL",
    "CONTAINS",
    "NOT_CONTAINS",
    "BEGINS_WITH",
    "IN",
    "BETWEEN",
];

/// An operator with the values that it takes.
#[derive(Debug, Clone)]
struct Comparison {
    operator: &'static str,
    values: Vec<Value>,
}

/// What `Expected` says of one attribute.
#[derive(Debug, Clone)]
enum Expectation {
    Compared(Comparison),
    /// `Value`, with or without `Exists`.
    Equal(Value, bool),
    /// `Exists` of false.
    Absent,
}

/// What `AttributeUpdates` does to one attribute.
#[derive(Debug, Clone)]
struct Change {
    action: Option<&'static str>,
    value: Option<Value>,
}

/// Values of one type that can be ordered, in their order.
fn ordered() -> impl Strategy<Value = Vec<Value>> {
    select(vec![
        vec![json!({"S": ""}), json!({"S": "x"}), json!({"S": "xy"}), json!({"S": "y"})],
        vec![json!({"N": "-1"}), json!({"N": "0"}), json!({"N": "1"}), json!({"N": "10"})],
        vec![json!({"B": ""}), json!({"B": "eA=="}), json!({"B": "eHk="}), json!({"B": "eQ=="})],
    ])
}

fn scalar() -> impl Strategy<Value = Value> {
    ordered().prop_flat_map(select)
}

fn any_value() -> impl Strategy<Value = Value> {
    let others = vec![
        json!({"SS": ["x"]}),
        json!({"SS": ["x", "xy"]}),
        json!({"NS": ["1"]}),
        json!({"NS": ["1", "10"]}),
        json!({"BS": ["eA=="]}),
        json!({"L": []}),
        json!({"L": [{"S": "x"}, {"N": "1"}, {"B": "eA=="}]}),
        json!({"M": {}}),
        json!({"M": {"x": {"N": "1"}}}),
        json!({"BOOL": true}),
        json!({"BOOL": false}),
        json!({"NULL": true}),
    ];
    prop_oneof![scalar(), select(others)]
}

fn comparison() -> impl Strategy<Value = Comparison> {
    select(OPERATORS.to_vec()).prop_flat_map(|operator| {
        let one = |value: BoxedStrategy<Value>| value.prop_map(|value| vec![value]).boxed();
        let values = match operator {
            "NULL" | "NOT_NULL" => Just(Vec::new()).boxed(),
            "EQ" | "NE" => one(any_value().boxed()),
            "IN" => ordered().prop_flat_map(|all| prop::collection::vec(select(all), 1..4)).boxed(),
            "BETWEEN" => (ordered(), 0..4usize, 0..4usize)
                .prop_map(|(all, a, b)| vec![all[a.min(b)].clone(), all[a.max(b)].clone()])
                .boxed(),
            "BEGINS_WITH" => {
                one(scalar().prop_filter("not a number", |one| one.get("N").is_none()).boxed())
            }
            _ => one(scalar().boxed()),
        };
        values.prop_map(move |values| Comparison { operator, values })
    })
}

fn expectation() -> impl Strategy<Value = Expectation> {
    prop_oneof![
        6 => comparison().prop_map(Expectation::Compared),
        1 => (any_value(), any::<bool>()).prop_map(|(value, said)| Expectation::Equal(value, said)),
        1 => Just(Expectation::Absent),
    ]
}

fn change() -> impl Strategy<Value = Change> {
    let is_set = |value: &Value| ["SS", "NS", "BS"].iter().any(|kind| value.get(*kind).is_some());
    let can_be_added =
        move |value: &Value| is_set(value) || value.get("N").is_some() || value.get("L").is_some();
    let with = |action| move |value| Change { action, value: Some(value) };
    prop_oneof![
        any_value().prop_map(with(None)),
        any_value().prop_map(with(Some("PUT"))),
        any_value().prop_filter("to be added", can_be_added).prop_map(with(Some("ADD"))),
        any_value().prop_filter("a set", is_set).prop_map(with(Some("DELETE"))),
        Just(Change { action: Some("DELETE"), value: None }),
    ]
}

/// Some of the attributes `p`, `q` and `r`, each with something of its own.
fn some<T: Clone + std::fmt::Debug + 'static>(
    of: impl Strategy<Value = T> + 'static,
    least: usize,
) -> impl Strategy<Value = Vec<(&'static str, T)>> {
    let names = prop::sample::subsequence(vec!["p", "q", "r"], least..=3);
    let of = of.boxed();
    names.prop_flat_map(move |names| {
        let parts = prop::collection::vec(of.clone(), names.len());
        parts.prop_map(move |parts| names.iter().copied().zip(parts).collect())
    })
}

/// Items of one partition key, by their sort keys; any may be missing.
fn stored() -> impl Strategy<Value = Vec<Value>> {
    let one = |sort: &'static str| {
        prop::option::weighted(0.8, some(any_value(), 0)).prop_map(move |attributes| {
            let mut item = Map::from_iter(attributes?.into_iter().map(|(n, v)| (n.to_owned(), v)));
            item.insert("a".to_owned(), json!({"S": "k"}));
            item.insert("s".to_owned(), json!({"S": sort}));
            Some(Value::Object(item))
        })
    };
    (one("x"), one("xy"), one("y")).prop_map(|(a, b, c)| [a, b, c].into_iter().flatten().collect())
}

/// `ExpressionAttributeValues` that grow as an expression is written.
#[derive(Default)]
struct Values(Map<String, Value>);

impl Values {
    fn put(&mut self, value: &Value) -> String {
        let name = format!(":v{}", self.0.len());
        self.0.insert(name.clone(), value.clone());
        name
    }

    /// Adds the values to a request, which must not have an empty map of them.
    fn add_to(self, request: &mut Value) {
        if !self.0.is_empty() {
            request["ExpressionAttributeValues"] = Value::Object(self.0);
        }
    }
}

impl Comparison {
    fn stated(&self) -> Value {
        match self.values.is_empty() {
            true => json!({"ComparisonOperator": self.operator}),
            false => {
                json!({"ComparisonOperator": self.operator, "AttributeValueList": self.values})
            }
        }
    }

    fn expression(&self, name: &str, values: &mut Values) -> String {
        let given: Vec<String> = self.values.iter().map(|value| values.put(value)).collect();
        let compared = |sign: &str| format!("{name} {sign} {}", given[0]);
        match self.operator {
            "EQ" => compared("="),
            "NE" => compared("<>"),
            "LE" => compared("<="),
            "LT" => compared("<"),
            "GE" => compared(">="),
            "GT" => compared(">"),
            "NOT_NULL" => format!("attribute_exists({name})"),
            "NULL" => format!("attribute_not_exists({name})"),
            "CONTAINS" => format!("contains({name}, {})", given[0]),
            "NOT_CONTAINS" => {
                format!("(attribute_exists({name}) AND NOT contains({name}, {}))", given[0])
            }
            "BEGINS_WITH" => format!("begins_with({name}, {})", given[0]),
            "IN" => format!("{name} IN ({})", given.join(", ")),
            "BETWEEN" => format!("{name} BETWEEN {} AND {}", given[0], given[1]),
            other => panic!("{other}"),
        }
    }
}

impl Expectation {
    fn stated(&self) -> Value {
        match self {
            Expectation::Compared(comparison) => comparison.stated(),
            Expectation::Equal(value, true) => json!({"Value": value, "Exists": true}),
            Expectation::Equal(value, false) => json!({"Value": value}),
            Expectation::Absent => json!({"Exists": false}),
        }
    }

    fn expression(&self, name: &str, values: &mut Values) -> String {
        match self {
            Expectation::Compared(comparison) => comparison.expression(name, values),
            Expectation::Equal(value, _) => format!("{name} = {}", values.put(value)),
            Expectation::Absent => format!("attribute_not_exists({name})"),
        }
    }
}

fn map_of<T>(parts: &[(&'static str, T)], stated: impl Fn(&T) -> Value) -> Value {
    Value::Object(parts.iter().map(|(name, one)| ((*name).to_owned(), stated(one))).collect())
}

/// Adds legacy conditions to a request, joined by OR or, said or not, by AND.
fn add_legacy<T>(
    request: &mut Value,
    parameter: &str,
    parts: &[(&'static str, T)],
    any: Option<bool>,
    stated: impl Fn(&T) -> Value,
) {
    if parts.is_empty() {
        return;
    }
    request[parameter] = map_of(parts, stated);
    if let Some(any) = any.filter(|_| parts.len() > 1) {
        request["ConditionalOperator"] = json!(if any { "OR" } else { "AND" });
    }
}

/// Adds the same conditions as an expression.
fn add_expression(request: &mut Value, parameter: &str, parts: &[String], any: Option<bool>) {
    if !parts.is_empty() {
        request[parameter] = json!(parts.join(if any == Some(true) { " OR " } else { " AND " }));
    }
}

fn update_expression(changes: &[(&'static str, Change)], values: &mut Values) -> String {
    let mut sections: [(&str, Vec<String>); 4] =
        [("SET", vec![]), ("REMOVE", vec![]), ("ADD", vec![]), ("DELETE", vec![])];
    for (name, change) in changes {
        let (section, text) = match (change.action, &change.value) {
            (_, None) => (1, (*name).to_owned()),
            // ADD of an expression takes no lists.
            (Some("ADD"), Some(value)) if value.get("L").is_some() => {
                let none = values.put(&json!({"L": []}));
                let value = values.put(value);
                (0, format!("{name} = list_append(if_not_exists({name}, {none}), {value})"))
            }
            (Some("ADD"), Some(value)) => (2, format!("{name} {}", values.put(value))),
            (Some("DELETE"), Some(value)) => (3, format!("{name} {}", values.put(value))),
            (_, Some(value)) => (0, format!("{name} = {}", values.put(value))),
        };
        sections[section].1.push(text);
    }
    let stated = sections.iter().filter(|(_, parts)| !parts.is_empty());
    let stated = stated.map(|(keyword, parts)| format!("{keyword} {}", parts.join(", ")));
    stated.collect::<Vec<_>>().join(" ")
}

/// Answers a request where these items are; gives the answer, or the name of the error, and what is
/// stored afterwards.
fn outcome(items: &[Value], operation: Operation, request: &Value) -> (String, String) {
    static SERVED: LazyLock<Mutex<(Runtime, Served)>> = LazyLock::new(|| {
        let runtime = Runtime::new().expect("a runtime");
        let served = runtime.block_on(async {
            let served = Served::start(1).await;
            let table = json!({"TableName": "both", "BillingMode": "PAY_PER_REQUEST",
                "KeySchema": [{"AttributeName": "a", "KeyType": "HASH"},
                    {"AttributeName": "s", "KeyType": "RANGE"}],
                "AttributeDefinitions": [{"AttributeName": "a", "AttributeType": "S"},
                    {"AttributeName": "s", "AttributeType": "S"}]});
            told(&served, Operation::CreateTable, &table.to_string()).await;
            served
        });
        Mutex::new((runtime, served))
    });
    let served = SERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let (runtime, served) = &*served;
    runtime.block_on(async {
        for item in items {
            let put = json!({"TableName": "both", "Item": item}).to_string();
            told(served, Operation::PutItem, &put).await;
        }
        let answer = match ask(served, operation, &request.to_string()).await {
            Ok(answer) => answer,
            Err(error) => error.row().name.to_owned(),
        };
        let all = json!({"TableName": "both", "ConsistentRead": true}).to_string();
        let after = told(served, Operation::Scan, &all).await;
        for item in after["Items"].as_array().expect("items") {
            let key = json!({"TableName": "both", "Key": {"a": item["a"], "s": item["s"]}});
            told(served, Operation::DeleteItem, &key.to_string()).await;
        }
        (answer, after.to_string())
    })
}

proptest! {
    #[test]
    fn writes_are_alike(
        items in stored(),
        expected in some(expectation(), 0),
        any in any::<Option<bool>>(),
        changes in some(change(), 1),
        kind in 0..3usize,
    ) {
        let operation = [Operation::UpdateItem, Operation::PutItem, Operation::DeleteItem][kind];
        let key = json!({"a": {"S": "k"}, "s": {"S": "x"}});
        let mut legacy = json!({"TableName": "both", "ReturnValues": "ALL_OLD"});
        legacy[if operation == Operation::PutItem { "Item" } else { "Key" }] = key;
        let mut modern = legacy.clone();
        let mut values = Values::default();
        if operation == Operation::UpdateItem {
            legacy["AttributeUpdates"] = map_of(&changes, |change| {
                let mut stated = json!({});
                change.action.iter().for_each(|action| stated["Action"] = json!(action));
                change.value.iter().for_each(|value| stated["Value"] = value.clone());
                stated
            });
            modern["UpdateExpression"] = json!(update_expression(&changes, &mut values));
        }
        add_legacy(&mut legacy, "Expected", &expected, any, Expectation::stated);
        let parts = expected.iter().map(|(name, one)| one.expression(name, &mut values));
        let parts: Vec<String> = parts.collect();
        add_expression(&mut modern, "ConditionExpression", &parts, any);
        values.add_to(&mut modern);
        let one = outcome(&items, operation, &legacy);
        let other = outcome(&items, operation, &modern);
        prop_assert_eq!(one, other, "{} {}", legacy, modern);
    }

    #[test]
    fn reads_are_alike(
        items in stored(),
        filter in some(comparison(), 0),
        any in any::<Option<bool>>(),
        sort in prop::option::of(comparison()),
        scans: bool,
    ) {
        let mut legacy = json!({"TableName": "both"});
        let mut modern = legacy.clone();
        let mut values = Values::default();
        let (operation, parameter) = match scans {
            true => (Operation::Scan, "ScanFilter"),
            false => (Operation::Query, "QueryFilter"),
        };
        if !scans {
            // Of the others, no range of keys can be made, and a key is a text that is not empty.
            let is_key = |value: &Value| value["S"].as_str().is_some_and(|text| !text.is_empty());
            let is_range = |one: &Comparison| {
                let ranges = ["EQ", "LE", "LT", "GE", "GT", "BEGINS_WITH", "BETWEEN"];
                ranges.contains(&one.operator) && one.values.iter().all(is_key)
            };
            let partition = Comparison { operator: "EQ", values: vec![json!({"S": "k"})] };
            let sort = sort.filter(is_range).map(|sort| ("s", sort));
            let keys: Vec<_> = std::iter::once(("a", partition)).chain(sort).collect();
            legacy["KeyConditions"] = map_of(&keys, Comparison::stated);
            let keys = keys.iter().map(|(name, one)| one.expression(name, &mut values));
            let keys: Vec<String> = keys.collect();
            add_expression(&mut modern, "KeyConditionExpression", &keys, None);
        }
        add_legacy(&mut legacy, parameter, &filter, any, Comparison::stated);
        let parts = filter.iter().map(|(name, one)| one.expression(name, &mut values));
        let parts: Vec<String> = parts.collect();
        add_expression(&mut modern, "FilterExpression", &parts, any);
        values.add_to(&mut modern);
        let one = outcome(&items, operation, &legacy);
        let other = outcome(&items, operation, &modern);
        prop_assert!(one.0.starts_with('{'), "{} {}", one.0, legacy);
        prop_assert_eq!(one, other, "{} {}", legacy, modern);
    }
}
