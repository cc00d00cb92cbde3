//! Statements about other services, and which of them are skipped.

use super::*;

const UNSUPPORTED: &str = r#""Condition":{"StringLike":{"iam:PassedToService":"scaler.example"}}"#;

/// A policy that allows GetItem, and has a second statement with these members.
fn parse(members: &str) -> Result<Policy, String> {
    let first = r#"{"Effect":"Allow","Action":"dynamodb:GetItem","Resource":"*"}"#;
    let text = format!(
        r#"{{"Version":"2012-10-17","Statement":[{first},{{"Effect":"Deny",{members}}}]}}"#
    );
    Policy::of_identity(&text).map_err(|error| error.to_string())
}

#[test]
fn a_statement_that_cannot_match_dynamodb_or_s3_is_skipped() {
    for members in [
        format!(r#""Action":"iam:PassRole","Resource":"*",{UNSUPPORTED}"#),
        format!(r#""Action":["dax:*","i*:Pass*","s3express:*"],"Resource":"*",{UNSUPPORTED}"#),
        format!(r#""NotAction":["DynamoDB:*","S3:*"],"Resource":"*",{UNSUPPORTED}"#),
        format!(r#""NotAction":"*","Resource":"*",{UNSUPPORTED}"#),
        r#""Action":"kms:*","Resource":"*","Condition":{"BinaryEquals":{"kms:x":"YQ=="}}"#
            .to_owned(),
        r#""Action":"sns:*","Resource":"arn:aws:sns:*:*:${saml:sub}""#.to_owned(),
    ] {
        let policy = parse(&members).expect(&members);
        let identity = Identity { user: user("a", &[]), policies: Some(vec![Arc::new(policy)]) };
        let is_allowed = |action| decide(&identity, action, "*", &Context::default(), None).is_ok();
        assert!(is_allowed("GetItem") && !is_allowed("PutItem"), "{members}");
    }
}

#[test]
fn a_statement_that_can_match_is_never_skipped() {
    for actions in [
        r#""Action":"*""#,
        r#""Action":["iam:PassRole","dynamodb:Scan"]"#,
        r#""Action":"d*:Scan""#,
        r#""Action":"*:*""#,
        r#""Action":"S3:GetObject""#,
        r#""Action":"s?:Put*""#,
        r#""Action":"s3:DeleteBucket""#,
        r#""NotAction":"iam:PassRole""#,
        r#""NotAction":"dynamodb:*""#,
        r#""NotAction":"s3:*""#,
        r#""NotAction":["dynamodb:*","s3:Abort*","s3:Get*","s3:List*","s3:Put*"]"#,
    ] {
        let error =
            parse(&format!(r#"{actions},"Resource":"*",{UNSUPPORTED}"#)).expect_err(actions);
        assert!(error.ends_with("\"iam:PassedToService\" is not supported"), "{actions}: {error}");
    }
}

#[test]
fn a_skipped_statement_must_be_well_formed() {
    for (members, what) in [
        (UNSUPPORTED, "Resource is missing"),
        (r#""Resource":"role""#, "is neither an ARN"),
        (r#""Resource":"*","Condition":{"Bool":true}"#, "a condition must be an object"),
        (r#""Resource":"*","action":"dynamodb:*""#, "\"action\" is not a policy element"),
    ] {
        let error = parse(&format!(r#""Action":"iam:*",{members}"#)).expect_err(members);
        assert!(error.contains(what), "{members}: {error}");
    }
}

#[test]
fn only_the_policy_of_an_identity_may_use_the_prefix_of_s3() {
    let by_prefix = r#""Resource":"*","Condition":{"StringLike":{"s3:prefix":"a/*"}}"#;
    for action in ["s3:ListBucket", "iam:*"] {
        parse(&format!(r#""Action":"{action}",{by_prefix}"#)).expect(action);
    }
    let of_resource =
        format!(r#"{{"Statement":{{"Effect":"Deny","Principal":"*","Action":"*",{by_prefix}}}}}"#);
    let error = Policy::of_resource(&of_resource).unwrap_err().to_string();
    assert!(error.ends_with("only in the policy of an identity"), "{error}");
}
