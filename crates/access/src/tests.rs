//! Tests of whole policies.

mod cases;
mod other_services;
mod properties;
mod refused;
mod table_resources;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{Action, Context, Identity, Key, Policy, Refusal, Request, User};

/// The account of the cases, as in AWS's documents.
const ACCOUNT: &str = "123456789012";

fn user(name: &str, tags: &[(&str, &str)]) -> User {
    let tags: BTreeMap<String, String> =
        tags.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    User::unnamed(ACCOUNT, name).with_tags(&tags).unwrap()
}

#[test]
fn a_refusal_has_the_words_of_the_service() {
    let policy = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"dynamodb:GetItem","Resource":"*"},
        {"Effect":"Deny","Action":"dynamodb:Scan","Resource":"*"}]}"#;
    let policies = Some(vec![Arc::new(Policy::of_identity(policy).unwrap())]);
    let identity = Identity { user: user("mateo", &[]), policies };
    let of_resource = r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"dynamodb:GetItem","Resource":"*"}}"#;
    let of_resource = Policy::of_resource(of_resource).unwrap();
    let arn = "arn:aws:dynamodb:us-east-1:123456789012:table/Music";
    let told = |action: &str, of_resource: Option<&Policy>| {
        let action = Action::named(action).unwrap();
        let request = Request { action, resource: arn, context: &Context::default() };
        identity.decide(&request, of_resource).unwrap_err().to_string()
    };
    let who = "User: arn:aws:iam::123456789012:user/mateo is not authorized to perform: dynamodb";
    let on = format!("on resource: {arn}");
    assert_eq!(
        told("PutItem", None),
        format!(
            "{who}:PutItem {on} because no identity-based policy allows the dynamodb:PutItem action"
        )
    );
    assert_eq!(
        told("Scan", None),
        format!("{who}:Scan {on} with an explicit deny in an identity-based policy")
    );
    assert_eq!(
        told("GetItem", Some(&of_resource)),
        format!("{who}:GetItem {on} with an explicit deny in a resource-based policy")
    );
}

#[test]
fn a_policy_reports_the_condition_keys_it_uses() {
    let policy = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"*",
        "Resource":"arn:aws:dynamodb:*:*:table/${aws:username}",
        "Condition":{"StringLike":{"dynamodb:Select":"${aws:PrincipalTag/s}*"}}}}"#;
    let policy = Policy::of_identity(policy).unwrap();
    for key in [Key::UserName, Key::Select, Key::PrincipalTag("s".to_owned())] {
        assert!(policy.uses_condition_key(&key), "{key:?}");
    }
    assert!(!policy.uses_condition_key(&Key::LeadingKeys));
}

#[test]
fn users_have_names_that_fit_an_arn_and_tags_without_case() {
    let new = |name: &str, tags: &[&str]| {
        let tags = tags.iter().map(|tag| ((*tag).to_owned(), String::new())).collect();
        User::new(ACCOUNT, name).and_then(|user| user.with_tags(&tags))
    };
    assert!(new("a.b+c=d,e@f_g-1", &["team", "stage"]).is_ok());
    for (name, tags) in [("", &[][..]), ("a/b", &[]), ("é", &[]), ("a", &["Team", "team"])] {
        assert!(new(name, tags).is_err(), "{name} {tags:?}");
    }
}

#[test]
fn the_policy_of_a_resource_names_a_role_or_one_of_its_sessions() {
    let user = User::of_role(ACCOUNT, "batch", "night");
    let identity = Identity { user, policies: Some(Vec::new()) };
    let arn = "arn:aws:dynamodb:us-east-1:123456789012:table/Music";
    let decided = |principal: &str| {
        let policy = format!(
            r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"arn:aws:{principal}"}},"Action":"*","Resource":"*"}}}}"#
        );
        let policy = Policy::of_resource(&policy).unwrap();
        decide(&identity, "GetItem", arn, &Context::default(), Some(&policy)).is_ok()
    };
    assert!(decided("iam::123456789012:role/batch"));
    assert!(decided("sts::123456789012:assumed-role/batch/night"));
    assert!(!decided("sts::123456789012:assumed-role/batch/day"));
    assert!(!decided("iam::123456789012:user/batch"));
}

fn decide(
    identity: &Identity,
    action: &str,
    resource: &str,
    context: &Context,
    of_resource: Option<&Policy>,
) -> Result<(), Refusal> {
    let action = Action::named(action).unwrap_or_else(|| panic!("{action} is not an action"));
    identity.decide(&Request { action, resource, context }, of_resource)
}
