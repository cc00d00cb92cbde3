//! Resources follow their table, and statements that can never match are found.

use serde_json::{Value, json};

use crate::{ArnMapping, DOCUMENT_BYTES_MAX, ineffective_statements};

const MUSIC: &str = "arn:aws:dynamodb:us:000000000000:table/music";
const COPY: &str = "arn:aws:dynamodb:eu:000000000000:table/restored";
const MAPPING: ArnMapping<'static> = ArnMapping { from: MUSIC, to: COPY };

/// Expands `@` to the account.
fn arn(short: &str) -> String {
    format!("arn:aws:dynamodb:{}", short.replace('@', "000000000000"))
}

fn deny(member: &str, resources: impl Into<Value>) -> String {
    let principal = json!({"AWS": "arn:aws:iam::000000000000:user/music"});
    let mut statement = json!({"Effect": "Deny", "Principal": principal, "Action": "dynamodb:*"});
    statement[member] = resources.into();
    json!({"Version": "2012-10-17", "Statement": statement}).to_string()
}

#[test]
fn only_the_parts_of_a_resource_that_no_longer_match_are_mapped() {
    for [before, after] in [
        ["us:@:table/music", "eu:@:table/restored"],
        ["*:@:table/music", "*:@:table/restored"],
        ["us:*:table/*", "eu:*:table/*"],
        ["us:*", "eu:*"],
        ["u?:@:table/mu*", "eu:@:table/restored*"],
        ["us:@:table/music/index/by-year", "eu:@:table/restored/index/by-year"],
        ["us:@:table/music/stream/*", "eu:@:table/restored/stream/*"],
        ["${aws:RequestedRegion}:@:table/music", "${aws:RequestedRegion}:@:table/restored"],
        ["us:@:table/${aws:username}", "eu:@:table/${aws:username}"],
    ] {
        for member in ["Resource", "NotResource"] {
            let mapped = MAPPING.map(&deny(member, arn(before))).unwrap().expect(before);
            assert_eq!(mapped.text, deny(member, arn(after)));
            let change = format!("statement 1 now names {} instead of {}", arn(after), arn(before));
            assert_eq!(Vec::from_iter(mapped.changes.iter().map(ToString::to_string)), [change]);
        }
    }
}

#[test]
fn an_inner_wildcard_keeps_the_indexes_and_streams_that_it_matched() {
    let check = |before: &str, after: &[&str]| {
        let of_table = |path: &str| arn(&format!("*:@:table/{path}"));
        let mapped = MAPPING.map(&deny("Resource", vec![of_table(before)])).unwrap().unwrap();
        let expected = Vec::from_iter(after.iter().map(|path| of_table(path)));
        assert_eq!(mapped.text, deny("Resource", expected), "{before}");
    };
    check("m*c", &["restored", "restored/*c"]);
    check("*c", &["restored", "restored/*c"]);
    check("mu*by-year", &["restored/*by-year"]);
    check("mu*stream/*", &["restored/*stream/*"]);
    check("music?index/*", &["restored/index/*"]);
    check("m*c/index/*", &["restored/index/*"]);
    check("m*c*", &["restored*"]);
}

#[test]
fn conditions_and_resources_that_keep_naming_the_source_are_reported() {
    let with_condition = |key: &str, value: &str| {
        let mut policy: Value = serde_json::from_str(&deny("Resource", MUSIC)).unwrap();
        policy["Statement"]["Condition"] = json!({"StringLike": {key: [value]}});
        MAPPING.unmapped(&policy.to_string())
    };
    let note = format!(
        "statement 1 still has {MUSIC} in its condition on aws:SourceArn, because conditions are not mapped"
    );
    assert_eq!(with_condition("aws:SourceArn", MUSIC), [note]);
    assert_eq!(with_condition("aws:RequestedRegion", "us").len(), 1);
    assert!(with_condition("aws:RequestedRegion", "ap").is_empty());
    assert!(with_condition("aws:SourceArn", &arn("*:@:table/*")).is_empty());
    assert!(with_condition("aws:username", "us").is_empty());
    let variable = arn("us:@:table/mu${aws:username}");
    assert_eq!(MAPPING.unmapped(&deny("NotResource", variable)).len(), 1);
}

#[test]
fn a_resource_stays_if_it_did_not_match_the_source_or_needs_no_change() {
    for resource in [
        "us:@:table/films",
        "us:@:table/music2",
        "ap:@:table/music",
        "*:111122223333:table/music",
        "*:@:table/*",
        "us:@:table/mu${aws:username}",
    ] {
        assert_eq!(MAPPING.map(&deny("Resource", arn(resource))), Ok(None), "{resource}");
    }
    assert_eq!(MAPPING.map(&deny("Resource", [MUSIC, COPY].as_slice())), Ok(None));
}

#[test]
fn a_policy_can_name_both_tables_unless_it_becomes_too_large() {
    let both = MAPPING.map_to_both(&deny("Resource", MUSIC)).unwrap().unwrap();
    assert_eq!(both.text, deny("Resource", [MUSIC, COPY].as_slice()));
    let padded = |bytes: usize| deny("Resource", vec![MUSIC.to_owned(), arn(&"x".repeat(bytes))]);
    let full = padded(DOCUMENT_BYTES_MAX - padded(0).len());
    assert!(MAPPING.map(&full).unwrap_err().to_string().contains("larger than"));
}

#[test]
fn a_statement_is_ineffective_if_no_resource_can_match() {
    let count = |resource: &str, stream| {
        ineffective_statements(&deny("Resource", arn(resource)), MUSIC, stream).len()
    };
    for resource in ["*", "*:@:table/music", "us:@:table/music/index/*", "us:@:table/${aws:userid}"]
    {
        assert_eq!(count(resource, None), 0, "{resource}");
    }
    for resource in
        ["*:111122223333:table/music", "eu:*", "*:@:table/films", "us:@:table/music/stream/*"]
    {
        assert_eq!(count(resource, None), 1, "{resource}");
    }
    assert_eq!(count("us:@:table/music/stream/*", Some("2027")), 0);
    assert_eq!(count("us:@:table/music/stream/2026", Some("2027")), 1);
    assert_eq!(ineffective_statements(&deny("NotResource", COPY), MUSIC, None), []);
}

#[test]
fn foreign_principals_and_invalid_policies_are_ineffective() {
    let foreign = deny("Resource", "*").replace("000000000000", "111122223333");
    let found = ineffective_statements(&foreign, MUSIC, None);
    assert!(found[0].is_deny && found[0].description.contains("none of its principals"));
    assert!(!ineffective_statements(&foreign.replace("Deny", "Allow"), MUSIC, None)[0].is_deny);
    assert!(ineffective_statements("{\"Unknown\":1}", MUSIC, None)[0].is_deny);
    assert_eq!(ineffective_statements("{}", MUSIC, None), []);
}
