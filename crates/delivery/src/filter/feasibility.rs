//! Finds the filters that no record of a stream can match.
//!
//! # Invariants
//!
//! - An unknown property of the stream is assumed to satisfy the filter, so a filter that can match is never reported.
//!
//! Tested below. `cluster_tests/delivery/filters.rs` of `meridian-node` compares the fields with a real record.

use super::Pattern;
use super::operators::Matcher;
use meridian_control::table::{StreamView, TableDefinition};
use meridian_model::{KeySchema, Number};
use meridian_wire::arn::stream_arn;
use serde_json::Value;

const SCALAR_TYPES: [&str; 8] = ["S", "N", "B", "BOOL", "NULL", "SS", "NS", "BS"];
const VIEWS: [(StreamView, &str, &[&str]); 4] = [
    (StreamView::KeysOnly, "KEYS_ONLY", &["Keys"]),
    (StreamView::NewImage, "NEW_IMAGE", &["Keys", "NewImage"]),
    (StreamView::OldImage, "OLD_IMAGE", &["Keys", "OldImage"]),
    (StreamView::NewAndOldImages, "NEW_AND_OLD_IMAGES", &["Keys", "NewImage", "OldImage"]),
];
/// The kinds of record: the name of the event, and the fields that it lacks. The last is an expiry.
const EVENTS: [(&str, &[&str]); 4] = [
    ("INSERT", &["dynamodb.OldImage.", "userIdentity."]),
    ("MODIFY", &["userIdentity."]),
    ("REMOVE", &["dynamodb.NewImage.", "userIdentity."]),
    ("REMOVE", &["dynamodb.NewImage."]),
];

/// What is known about the records of a trigger.
#[derive(Clone, Copy)]
pub(crate) struct RecordShape<'a> {
    table: &'a str,
    /// None in origin mode.
    region: Option<&'a str>,
    key: Option<&'a KeySchema>,
    view: Option<StreamView>,
    /// One of [`EVENTS`], or none for all of them.
    event: Option<(&'static str, &'static [&'static str])>,
}

/// The values that a field can have.
enum Domain {
    OneOf(Vec<Value>),
    /// Strings with this prefix.
    Text(String),
    /// The strings of DynamoDB's numbers.
    Decimal,
    /// JSON numbers that are not negative.
    Integer,
}

impl<'a> RecordShape<'a> {
    pub fn of(
        table: &'a str,
        region: Option<&'a str>,
        definition: Option<&'a TableDefinition>,
    ) -> Self {
        let key = definition.map(|it| &it.key);
        let view = definition.and_then(|it| it.stream);
        RecordShape { table, region, key, view, event: None }
    }

    /// The error names the first filter that can match no record, and the reason.
    pub fn check(self, filters: &[String]) -> Result<(), String> {
        (1..).zip(filters).try_for_each(|(number, text)| {
            Pattern::parse(text)
                .and_then(|pattern| self.check_filter(&pattern))
                .map_err(|error| format!("filter {number} can match no record: {error}"))
        })
    }

    fn check_filter(self, pattern: &Pattern) -> Result<(), String> {
        self.check_pattern(pattern, "")?;
        let can_match_event =
            |event| RecordShape { event: Some(event), ..self }.check_pattern(pattern, "").is_ok();
        if EVENTS.into_iter().any(can_match_event) {
            return Ok(());
        }
        Err("its conditions exclude each other, because an INSERT has no `OldImage`, a REMOVE has no \
             `NewImage`, and only the REMOVE of an expired item has a `userIdentity`"
            .to_owned())
    }

    /// `prefix` is empty, or a path that ends with a dot.
    fn check_pattern(self, pattern: &Pattern, prefix: &str) -> Result<(), String> {
        let mut types = Vec::new();
        for (name, tests) in &pattern.leaves {
            let path = format!("{prefix}{name}");
            let allows_absence = tests.iter().any(|it| matches!(it, Matcher::Exists(false)));
            if allows_absence && !self.always_has(&path) {
                continue;
            }
            let domain = self.domain(&path)?;
            if !tests.iter().any(|test| domain.can_pass(test)) {
                return Err(format!("`{path}` is always {}", domain.description()));
            }
            types.extend(SCALAR_TYPES.into_iter().filter(|it| *it == name.as_str()));
        }
        if let [first, second, ..] = types[..] {
            return Err(format!(
                "no value has both `{prefix}{first}` and `{prefix}{second}`; use `$or`"
            ));
        }
        for (name, nested) in &pattern.nested {
            self.check_pattern(nested, &format!("{prefix}{name}."))?;
        }
        pattern.alternatives.iter().try_for_each(|list| {
            let results = list.iter().map(|it| self.check_pattern(it, prefix));
            results.reduce(|first, next| next.or(first)).unwrap_or(Ok(()))
        })
    }

    fn always_has(self, path: &str) -> bool {
        let is_key = self.key.is_some() && path.starts_with("dynamodb.Keys.");
        let is_metadata = !path.starts_with("userIdentity.") && path.matches('.').count() < 2;
        (is_key || is_metadata) && self.domain(path).is_ok()
    }

    /// The error says why no record has the field.
    fn domain(self, path: &str) -> Result<Domain, String> {
        if let Some((name, absent)) = self.event
            && absent.iter().any(|it| path.starts_with(it))
        {
            return Err(format!("this {name} has no `{path}`"));
        }
        let only = |text: &str| Domain::OneOf(vec![text.into()]);
        let views = VIEWS.iter().filter(|it| self.view.is_none_or(|view| view == it.0));
        Ok(match path {
            "eventID" | "dynamodb.SequenceNumber" => Domain::Text(String::new()),
            "eventName" => match self.event {
                Some((name, _)) => only(name),
                None => Domain::OneOf(EVENTS[..3].iter().map(|it| it.0.into()).collect()),
            },
            "eventSource" => only("aws:dynamodb"),
            "eventVersion" => only("1.1"),
            "awsRegion" => self.region.map_or(Domain::Text(String::new()), only),
            "eventSourceARN" => Domain::Text(
                self.region.map(|it| stream_arn(it, self.table, "")).unwrap_or_default(),
            ),
            "userIdentity.type" => only("Service"),
            "userIdentity.principalId" => only("dynamodb.amazonaws.com"),
            "dynamodb.ApproximateCreationDateTime" | "dynamodb.SizeBytes" => Domain::Integer,
            "dynamodb.StreamViewType" => Domain::OneOf(views.map(|it| it.1.into()).collect()),
            _ => return self.attribute_domain(path),
        })
    }

    /// The name of an attribute can contain dots, so only the ends of a path are known.
    fn attribute_domain(self, path: &str) -> Result<Domain, String> {
        let unknown = || {
            format!(
                "no record has a value at `{path}`; the path of an attribute begins with `dynamodb` and `Keys`, \
                 `NewImage` or `OldImage`, and ends with a scalar or set type, as in `dynamodb.NewImage.state.S`"
            )
        };
        let parts = path.strip_prefix("dynamodb.").and_then(|it| it.split_once('.'));
        let (image, rest) = parts.ok_or_else(unknown)?;
        let (name, kind) = rest.rsplit_once('.').ok_or_else(unknown)?;
        if !matches!(image, "Keys" | "NewImage" | "OldImage") || !SCALAR_TYPES.contains(&kind) {
            return Err(unknown());
        }
        if let Some((_, view, images)) = VIEWS.iter().find(|it| Some(it.0) == self.view)
            && !images.contains(&image)
        {
            return Err(format!("the view type of the stream is {view}, which has no `{image}`"));
        }
        match self.key.map(|key| key.attributes().find(|it| it.name == name)) {
            Some(None) if image == "Keys" => {
                Err(format!("`{name}` is not a key attribute of table {}", self.table))
            }
            Some(Some(key)) if key.kind.name() != kind => {
                Err(format!("the key attribute `{name}` has the type {}", key.kind.name()))
            }
            _ => Ok(match kind {
                "N" | "NS" => Domain::Decimal,
                "BOOL" => Domain::OneOf(vec![true.into(), false.into()]),
                "NULL" => Domain::OneOf(vec![true.into()]),
                _ => Domain::Text(String::new()),
            }),
        }
    }
}

impl Domain {
    fn can_pass(&self, test: &Matcher) -> bool {
        match (self, test) {
            (Domain::OneOf(values), _) => values.iter().any(|it| test.matches_value(it)),
            (_, Matcher::Exists(exists)) => *exists,
            (_, Matcher::AnythingBut(_)) => true,
            (Domain::Integer, Matcher::Equals(value)) => value.is_number(),
            (Domain::Integer, Matcher::Numeric(bounds)) => {
                // The lowest integer of a range is 0, or is next to a bound.
                let near = bounds.iter().flat_map(|(_, it)| [it.floor(), it.floor() + 1.0]);
                near.chain([0.0]).any(|it| it >= 0.0 && test.matches_value(&it.into()))
            }
            (Domain::Integer, _) | (_, Matcher::Numeric(_)) => false,
            (Domain::Decimal, Matcher::Equals(value)) => value
                .as_str()
                .is_some_and(|text| Number::parse(text).is_ok_and(|it| it.to_string() == text)),
            (Domain::Text(start), Matcher::Equals(value)) => {
                value.as_str().is_some_and(|it| it.starts_with(start))
            }
            (Domain::Text(start), Matcher::Prefix(prefix)) => {
                start.starts_with(prefix) || prefix.starts_with(start)
            }
            (_, Matcher::Prefix(_) | Matcher::Suffix(_) | Matcher::IgnoringCase(_)) => true,
        }
    }

    fn description(&self) -> String {
        match self {
            Domain::OneOf(values) => Vec::from_iter(values.iter().map(Value::to_string)).join(" or "),
            Domain::Text(start) if start.is_empty() => "a string".to_owned(),
            Domain::Text(start) => format!("a string that begins with {start}"),
            Domain::Decimal => {
                r#"a string such as "1.5", without an exponent or redundant zeros, to which `numeric` does not apply"#
                    .to_owned()
            }
            Domain::Integer => "an integer from 0".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_model::KeyKind;

    fn check(view: StreamView, filter: &str) -> Result<(), String> {
        let key = KeySchema::simple("pk", KeyKind::S);
        let unknown = RecordShape::of("t", Some("east"), None);
        RecordShape { key: Some(&key), view: Some(view), ..unknown }.check(&[filter.to_owned()])
    }

    #[test]
    fn a_filter_that_can_match_is_accepted() {
        for filter in [
            r#"{"eventName":["insert","REMOVE"],"dynamodb.OldImage.a.N":["-1.5"]}"#,
            r#"{"eventName":["REMOVE"],"dynamodb.NewImage.pk.S":[{"exists":false}]}"#,
            r#"{"userIdentity":{"type":["Service"],"principalId":["dynamodb.amazonaws.com"]}}"#,
            r#"{"userIdentity.type":[{"exists":false}],"typo":[{"exists":false}]}"#,
            r#"{"dynamodb":{"NewImage":{"a.b":{"L":{"M":{"c":{"BOOL":[false]}}}}}}}"#,
            r#"{"dynamodb.NewImage.a":{"S":["x"],"N":[{"exists":false}]}}"#,
            r#"{"dynamodb.NewImage.a.N":[{"prefix":"1"}],"dynamodb.Keys.pk.S":[{"anything-but":1}]}"#,
            r#"{"dynamodb.SizeBytes":[{"numeric":[">",1,"<",3]}]}"#,
            r#"{"dynamodb.SizeBytes":[{"numeric":["<",3]}]}"#,
            r#"{"$or":[{"typo":["x"]},{"eventSourceARN":[{"prefix":"arn:"}]},{"typo":["y"]}]}"#,
        ] {
            assert_eq!(check(StreamView::NewAndOldImages, filter), Ok(()), "{filter}");
        }
        let filter =
            r#"{"awsRegion":["west"],"dynamodb.Keys.id.N":["1"],"dynamodb.OldImage.a.S":["x"]}"#;
        assert_eq!(RecordShape::of("t", None, None).check(&[filter.to_owned()]), Ok(()));
    }

    #[test]
    fn a_filter_that_cannot_match_is_explained() {
        for (filter, expected) in [
            (r#"{"NewImage":{"a":{"S":["x"]}}}"#, "no record has a value at `NewImage.a.S`"),
            (r#"{"dynamodb.newImage.a.S":["x"]}"#, "no record has a value"),
            (r#"{"dynamodb.NewImage.a":["x"]}"#, "no record has a value"),
            (r#"{"dynamodb.NewImage.a.M":[{"exists":true}]}"#, "no record has a value"),
            (r#"{"$or":[{"a":["x"]},{"b":["x"]}]}"#, "no record has a value at `a`"),
            (r#"{"dynamodb.OldImage.a.S":["x"]}"#, "is NEW_IMAGE, which has no `OldImage`"),
            (r#"{"dynamodb.Keys.a.S":["x"]}"#, "not a key attribute"),
            (r#"{"dynamodb.NewImage.pk.N":["1"]}"#, "has the type S"),
            (r#"{"dynamodb.Keys.pk.S":[{"exists":false}]}"#, "is always a string"),
            (r#"{"dynamodb.NewImage.a.S":[null,1]}"#, "is always a string"),
            (r#"{"dynamodb.NewImage.a.N":[{"numeric":[">",1]},1,"1.0"]}"#, "`numeric` does not"),
            (r#"{"dynamodb.NewImage.a.BOOL":["true"]}"#, "is always true or false"),
            (r#"{"dynamodb.NewImage.a":{"S":["1"],"N":["1"]}}"#, "no value has both"),
            (r#"{"dynamodb.SizeBytes":["1",{"numeric":[">",2,"<",3]}]}"#, "an integer"),
            (r#"{"eventName":["DELETE"]}"#, r#""INSERT" or "MODIFY" or "REMOVE""#),
            (r#"{"awsRegion":["west"]}"#, r#"is always "east""#),
            (r#"{"eventSourceARN":[{"prefix":"arn:aws:dynamodb:west"}]}"#, "begins with"),
            (r#"{"eventName":["REMOVE"],"dynamodb.NewImage.a.S":["x"]}"#, "exclude each other"),
            (r#"{"eventName":["MODIFY"],"userIdentity.type":["Service"]}"#, "exclude each other"),
        ] {
            let error = check(StreamView::NewImage, filter).unwrap_err();
            assert!(error.contains(expected), "{filter}: {error}");
        }
    }
}
