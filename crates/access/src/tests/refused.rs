//! Documents that are refused, with what is said of them.

use crate::Policy;

fn statement(members: &str) -> String {
    format!(r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow",{members}}}]}}"#)
}

#[test]
fn what_is_not_understood_is_refused_by_name() {
    let all = r#""Action":"dynamodb:*","Resource":"*""#;
    let condition = |text: &str| statement(&format!(r#"{all},"Condition":{{{text}}}"#));
    for (document, what) in [
        ("".to_owned(), "it is not JSON: EOF while parsing a value at line 1 column 0"),
        ("[]".to_owned(), "a policy must be an object"),
        ("{}".to_owned(), "Statement is missing"),
        (r#"{"Statement":[]}"#.to_owned(), "Statement must not be empty"),
        (r#"{"Statement":[1]}"#.to_owned(), "Statement 1: a statement must be an object"),
        (r#"{"Version":"2020-01-01"}"#.to_owned(), "the Version \"2020-01-01\" is not supported"),
        (
            statement(all).replace("}]}", "}],\"Statements\":1}"),
            "\"Statements\" is not a policy element",
        ),
        (statement(all).replace("Allow", "allow"), "Statement 1: the Effect \"allow\" is neither"),
        (statement(all).replace("\"Effect\":\"Allow\",", ""), "Statement 1: Effect is missing"),
        (
            statement(&format!(r#"{all},"Effect":"Deny""#)),
            "it is not JSON: the member \"Effect\" appears twice",
        ),
        (statement(r#""Resource":"*""#), "Statement 1: Action is missing"),
        (statement(r#""Action":"*""#), "Statement 1: Resource is missing"),
        (statement(r#""Action":[],"Resource":"*""#), "Statement 1: Action must not be empty"),
        (
            statement(r#""Action":7,"Resource":"*""#),
            "Statement 1: Action must be a string or a list",
        ),
        (
            statement(&format!(r#"{all},"NotAction":"dynamodb:GetItem""#)),
            "Statement 1: Action and NotAction cannot be combined",
        ),
        (
            statement(r#""Action":"dynamodb:GetItems","Resource":"*""#),
            "Statement 1: \"dynamodb:GetItems\" is not a DynamoDB action",
        ),
        (
            statement(r#""Action":"GetItem","Resource":"*""#),
            "Statement 1: the action \"GetItem\" names no service: write \"dynamodb:GetItem\"",
        ),
        (
            statement(r#""Action":"dynamodb:TransactWriteItems","Resource":"*""#),
            "Statement 1: \"dynamodb:TransactWriteItems\" is not a policy action: name the actions of its parts, \
             such as \"dynamodb:PutItem\"",
        ),
        (
            statement(r#""Action":"*","Resource":"Music""#),
            "Statement 1: the Resource \"Music\" is neither an ARN nor \"*\"",
        ),
        (
            statement(&format!(r#"{all},"Principal":"*""#)),
            "Statement 1: only the policy of a resource names a Principal",
        ),
        (
            statement(&format!(r#"{all},"Conditions":{{}}"#)),
            "Statement 1: \"Conditions\" is not a policy element",
        ),
        (
            condition(r#""BinaryEquals":{"aws:username":"YQ=="}"#),
            "Statement 1: the operator \"BinaryEquals\" is not supported",
        ),
        (
            condition(r#""ForSomeValues:StringEquals":{"aws:username":"a"}"#),
            "Statement 1: the operator \"ForSomeValues:StringEquals\" is not supported",
        ),
        (
            condition(r#""NullIfExists":{"aws:username":"true"}"#),
            "Statement 1: the operator \"NullIfExists\" is not supported",
        ),
        (
            condition(r#""Bool":{"aws:MultiFactorAuthPresent":"true"}"#),
            "Statement 1: Condition Bool: the condition key \"aws:MultiFactorAuthPresent\" is not supported",
        ),
        (
            condition(r#""StringEquals":{"dynamodb:LeadingKeys":"${www.amazon.com:user_id}"}"#),
            "Statement 1: Condition StringEquals: the variable \"${www.amazon.com:user_id}\" is not supported",
        ),
        (
            condition(r#""StringEquals":{"aws:username":"${dynamodb:LeadingKeys}"}"#),
            "Statement 1: Condition StringEquals: the variable \"${dynamodb:LeadingKeys}\" is not supported",
        ),
        (
            condition(r#""StringEquals":{"aws:username":"${aws:userid"}"#),
            "Statement 1: Condition StringEquals: the variable \"${aws:userid\" is not closed",
        ),
        (
            condition(r#""StringEquals":{"aws:username":"${aws:userid, nobody}"}"#),
            "Statement 1: Condition StringEquals: the default of the variable \"${aws:userid, nobody}\" needs \
             single quotes",
        ),
        (
            condition(r#""StringEquals":{"aws:username":[]}"#),
            "Condition StringEquals: no value is specified",
        ),
        (
            condition(r#""StringEquals":{"aws:username":{}}"#),
            "a value must be a string, a number or",
        ),
        (condition(r#""Bool":{"aws:SecureTransport":"yes"}"#), "\"yes\" is not a valid Boolean"),
        (condition(r#""Null":{"aws:username":["true","false"]}"#), "Null takes one value"),
        (
            condition(r#""IpAddress":{"aws:SourceIp":"10.0.0.0/33"}"#),
            "\"10.0.0.0/33\" is not a valid IP address",
        ),
        (condition(r#""DateLessThan":{"aws:CurrentTime":"soon"}"#), "\"soon\" is not a valid date"),
        (condition(r#""NumericEquals":{"aws:EpochTime":"x"}"#), "\"x\" is not a valid number"),
        (
            condition(r#""ArnLike":{"aws:PrincipalArn":"arn:aws:iam::user/a"}"#),
            "is not a valid ARN",
        ),
        (
            statement(r#""Action":"*","Resource":"arn:aws:dynamodb:*:*:table/${aws:username}""#)
                .replace("2012", "2008"),
            "Statement 1: variables need \"Version\": \"2012-10-17\"",
        ),
        (format!("{{\"Id\":\"{}\"}}", "x".repeat(20 * 1024)), "it is larger than 20480 bytes"),
    ] {
        let error = Policy::of_identity(&document).expect_err(&document).to_string();
        assert!(error.contains(what), "{document}\n{error}");
    }
}

#[test]
fn the_policy_of_a_resource_names_principals() {
    let policy = |principal: &str| {
        let all = r#""Action":"dynamodb:*","Resource":"*""#;
        Policy::of_resource(&statement(&format!("{all}{principal}")))
    };
    assert!(policy(r#","Principal":{"AWS":"arn:aws:iam::123456789012:user/a"}"#).is_ok());
    for (principal, what) in [
        ("", "Principal is missing"),
        (r#","Principal":"a""#, "\"a\" is not a valid principal"),
        (
            r#","Principal":{"AWS":"arn:aws:iam::123456789012:user/*"}"#,
            "user/*\" is not a valid principal",
        ),
        (r#","Principal":{"Aws":"*"}"#, "\"Aws\" is not a principal type"),
    ] {
        let error = policy(principal).expect_err(principal).to_string();
        assert!(error.contains(what), "{principal}: {error}");
    }
}
