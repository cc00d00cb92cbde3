//! What holds of all policies: one more deny never allows more, and one more allow never allows less.

use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::*;

const ACTIONS: [&str; 4] = ["GetItem", "PutItem", "Scan", "DeleteTable"];
const TABLES: [&str; 3] = ["red", "blue", "alice"];

fn json(list: &[String]) -> String {
    format!("[{}]", list.join(","))
}

/// A statement without its effect.
fn statement() -> impl Strategy<Value = String> {
    let actions = subsequence(vec!["GetItem", "Put*", "Scan", "*"], 1..=3);
    let resources = subsequence(
        vec!["table/red", "table/b*", "table/${aws:username}", "table/${aws:PrincipalTag/team}"],
        1..=3,
    );
    let condition = select(vec![
        "{}",
        r#"{"StringEquals":{"aws:PrincipalTag/team":"red"}}"#,
        r#"{"StringNotEquals":{"aws:PrincipalTag/team":"${aws:username}"}}"#,
        r#"{"StringNotEquals":{"aws:username":"${aws:PrincipalTag/team}"}}"#,
        r#"{"ForAllValues:StringEquals":{"dynamodb:LeadingKeys":"${aws:username}"}}"#,
        r#"{"ForAnyValue:StringNotEquals":{"dynamodb:LeadingKeys":["alice","bob"]}}"#,
        r#"{"StringNotLike":{"dynamodb:LeadingKeys":"a*"}}"#,
        r#"{"Null":{"dynamodb:LeadingKeys":"true"}}"#,
    ]);
    let not = || select(vec!["", "Not"]);
    (actions, resources, condition, not(), not()).prop_map(
        |(actions, resources, condition, a, r)| {
            let actions: Vec<String> =
                actions.iter().map(|one| format!("\"dynamodb:{one}\"")).collect();
            let resources: Vec<String> =
                resources.iter().map(|one| format!("\"arn:aws:dynamodb:*:*:{one}\"")).collect();
            let actions = json(&actions);
            let resources = json(&resources);
            format!(r#""{a}Action":{actions},"{r}Resource":{resources},"Condition":{condition}"#)
        },
    )
}

fn with_effect(effect: &str, statement: &str) -> String {
    format!(r#"{{"Effect":"{effect}",{statement}}}"#)
}

fn statements() -> impl Strategy<Value = Vec<String>> {
    let one = (select(vec!["Allow", "Deny"]), statement());
    prop::collection::vec(one.prop_map(|(effect, rest)| with_effect(effect, &rest)), 1..4)
}

fn document(statements: &[String]) -> String {
    format!(r#"{{"Version":"2012-10-17","Statement":{}}}"#, json(statements))
}

/// Whether each of some requests is allowed, by each of two users.
fn allowed(identity: &[String], resource: &[String]) -> Vec<bool> {
    let of_identity = Arc::new(Policy::of_identity(&document(identity)).unwrap());
    let principal = r#"{"Principal":{"AWS":["arn:aws:iam::123456789012:user/alice"]},"#;
    let resource: Vec<String> =
        resource.iter().map(|one| one.replacen('{', principal, 1)).collect();
    let of_resource = Policy::of_resource(&document(&resource)).unwrap();
    let mut verdicts = Vec::new();
    for user in [user("alice", &[("team", "red")]), user("bob", &[])] {
        let identity = Identity { user, policies: Some(vec![Arc::clone(&of_identity)]) };
        for (action, table) in ACTIONS.iter().flat_map(|a| TABLES.map(|table| (a, table))) {
            for keys in [&[][..], &["alice"], &["alice", "bob"], &["carol"]] {
                let mut context = Context::default();
                context.set(Key::LeadingKeys, keys.iter().map(|key| (*key).to_owned()).collect());
                let arn = format!("arn:aws:dynamodb:us-west-2:{ACCOUNT}:table/{table}");
                verdicts
                    .push(decide(&identity, action, &arn, &context, Some(&of_resource)).is_ok());
            }
        }
    }
    verdicts
}

proptest! {
    #[test]
    fn no_document_makes_it_panic(
        statements in statements(),
        at in any::<prop::sample::Index>(),
        cut in 0_usize..4,
        put in "[\\[\\]{}\"',:$*?a-zé0-9]{0,4}",
    ) {
        let mut text = document(&statements);
        let at = at.index(text.len() - cut);
        text.replace_range(at..at + cut, &put);
        if let Ok(policy) = Policy::of_identity(&text) {
            let identity = Identity { user: user("a", &[]), policies: Some(vec![Arc::new(policy)]) };
            let arn = "arn:aws:dynamodb:a:b:table/red";
            drop(decide(&identity, "GetItem", arn, &Context::default(), None));
        }
    }

    #[test]
    fn a_deny_more_never_allows_more_and_an_allow_never_less(
        identity in statements(),
        resource in statements(),
        more in statement(),
        to_resource in any::<bool>(),
    ) {
        let before = allowed(&identity, &resource);
        for (effect, may_change_to) in [("Deny", false), ("Allow", true)] {
            let mut identity = identity.clone();
            let mut resource = resource.clone();
            let changed = if to_resource { &mut resource } else { &mut identity };
            changed.push(with_effect(effect, &more));
            let after = allowed(&identity, &resource);
            for (before, after) in before.iter().zip(after) {
                prop_assert!(*before == after || after == may_change_to, "{effect} {more}");
            }
        }
    }
}
