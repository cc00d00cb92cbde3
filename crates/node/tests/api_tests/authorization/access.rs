//! Requests of access keys with policies, over a node: who may do what, and what a refusal tells.

use crate::api_tests::{Served, ask, back_up, context, recover, told};
use meridian_access::{Identity, Policy, User};
use meridian_api::{Sender, handle};
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// Limits access to the items of one partition key (AWS: fine-grained access control, first example).
const TENANT: &str = r#"{"Version":"2012-10-17","Statement":[{"Sid":"FullAccessToUserItems","Effect":"Allow",
    "Action":["dynamodb:GetItem","dynamodb:BatchGetItem","dynamodb:Query","dynamodb:PutItem",
              "dynamodb:UpdateItem","dynamodb:DeleteItem","dynamodb:BatchWriteItem"],
    "Resource":["arn:aws:dynamodb:*:000000000000:table/shared"],
    "Condition":{"ForAllValues:StringEquals":{"dynamodb:LeadingKeys":["${aws:username}"]}}}]}"#;
const TABLE: &str = "arn:aws:dynamodb:eu-test-1:000000000000:table/shared";
const ALICE: &str = r#"{"tenant":{"S":"alice"},"id":{"S":"1"}}"#;
const BOB: &str = r#"{"tenant":{"S":"bob"},"id":{"S":"1"}}"#;
/// Stands in every item of the other tenant, and nowhere else.
const SECRET: &str = "hush";

pub(crate) fn sender(name: &str, policy: Option<&str>) -> Sender {
    let read = |text: &str| vec![Arc::new(Policy::of_identity(text).unwrap())];
    let user = User::new("000000000000", name).unwrap();
    let identity = Arc::new(Identity { user, policies: policy.map(read) });
    Sender {
        identity,
        access_key: name.to_owned(),
        address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        is_encrypted: false,
    }
}

async fn ask_as(
    served: &Served,
    sender: &Sender,
    operation: Operation,
    body: &str,
) -> Result<String, ApiError> {
    served.settled().await;
    let node = served.node();
    let target = operation.target();
    let answer = handle(&**node, &context(0), Some(sender), &target, body.as_bytes(), None).await?;
    Ok(String::from_utf8(answer).expect("answers are JSON"))
}

fn refusal(answer: Result<String, ApiError>, of: &str) -> String {
    match answer {
        Err(ApiError::AccessDenied(text)) => text,
        other => panic!("{of} is not refused: {other:?}"),
    }
}

/// The operations and requests of a file, with what stands for the words in capitals put in.
fn requests(text: &str, words: &[(&str, &str)]) -> Vec<(String, Operation, String)> {
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let request = |line: &str| {
        let (head, body) = line.split_at(line.find('{').unwrap());
        let (verdict, name) = head.trim().rsplit_once(' ').unwrap_or(("", head.trim()));
        let body =
            words.iter().fold(body.to_owned(), |body, (word, text)| body.replace(word, text));
        (verdict.to_owned(), Operation::from_name(name).expect(name), body)
    };
    lines.map(request).collect()
}

/// A table that two tenants share, with indexes, a stream and an archive.
async fn shared() -> Served {
    let served = Served::start(1).await;
    let body = r#"{"TableName":"shared","BillingMode":"PAY_PER_REQUEST",
        "KeySchema":[{"AttributeName":"tenant","KeyType":"HASH"},{"AttributeName":"id","KeyType":"RANGE"}],
        "AttributeDefinitions":[{"AttributeName":"tenant","AttributeType":"S"},
            {"AttributeName":"id","AttributeType":"S"},{"AttributeName":"kind","AttributeType":"S"}],
        "LocalSecondaryIndexes":[{"IndexName":"local","Projection":{"ProjectionType":"ALL"},"KeySchema":[
            {"AttributeName":"tenant","KeyType":"HASH"},{"AttributeName":"kind","KeyType":"RANGE"}]}],
        "GlobalSecondaryIndexes":[{"IndexName":"global","Projection":{"ProjectionType":"ALL"},
            "KeySchema":[{"AttributeName":"kind","KeyType":"HASH"}]}],
        "StreamSpecification":{"StreamEnabled":true,"StreamViewType":"NEW_AND_OLD_IMAGES"}}"#;
    ask(&served, Operation::CreateTable, body).await.unwrap();
    for (key, note) in [(ALICE, "mine"), (BOB, SECRET)] {
        let more = format!(r#","kind":{{"S":"note"}},"note":{{"S":"{note}"}}}}"#);
        let item = key.strip_suffix('}').unwrap().to_owned() + &more;
        let body = format!(r#"{{"TableName":"shared","Item":{item}}}"#);
        ask(&served, Operation::PutItem, &body).await.unwrap();
    }
    served
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_reaches_no_item_of_another_one_by_any_operation() {
    let served = shared().await;
    recover(&served, 0, "shared").await;
    let backup = back_up(&served, 0, "shared").await;
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let table = told(&served, Operation::DescribeTable, r#"{"TableName":"shared"}"#).await;
    let stream = text(&table["Table"]["LatestStreamArn"]);
    let body = json!({"StreamArn": stream}).to_string();
    let shards = told(&served, Operation::DescribeStream, &body).await;
    let shard = text(&shards["StreamDescription"]["Shards"][0]["ShardId"]);
    let body = json!({"StreamArn":stream,"ShardId":shard,"ShardIteratorType":"TRIM_HORIZON"});
    let iterator = told(&served, Operation::GetShardIterator, &body.to_string()).await;
    let iterator = text(&iterator["ShardIterator"]);
    let item = BOB.replace("}}", r#"},"note":{"S":"taken"}}"#);
    let words = [
        ("BACKUP", backup.as_str()),
        ("STREAM", &stream),
        ("SHARD", &shard),
        ("ITERATOR", &iterator),
        ("ALICE", ALICE),
        ("BOB", BOB),
        ("ITEM", &item),
        ("TABLE", TABLE),
    ];

    let before = told(&served, Operation::Scan, r#"{"TableName":"shared"}"#).await;
    let alice = sender("alice", Some(TENANT));
    let mut tried = BTreeSet::new();
    for (_, operation, body) in requests(include_str!("access/attempts.txt"), &words) {
        tried.insert(operation.name());
        let text = refusal(ask_as(&served, &alice, operation, &body).await, &body);
        let who =
            "User: arn:aws:iam::000000000000:user/alice is not authorized to perform: dynamodb:";
        assert!(text.starts_with(who) && !text.contains(SECRET), "{operation:?}: {text}");
        // The same words for a table that is not there; an iterator cannot be changed.
        if operation != Operation::GetRecords {
            let absent = body.replace("shared", "absent");
            let of_absent = refusal(ask_as(&served, &alice, operation, &absent).await, &absent);
            assert_eq!(of_absent, text.replace("shared", "absent"), "{operation:?}");
        }
    }
    for operation in Operation::ALL {
        assert!(tried.contains(operation.name()), "{operation:?} is not tried");
    }
    assert_eq!(told(&served, Operation::Scan, r#"{"TableName":"shared"}"#).await, before);
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_probe_needs_only_the_permission_to_describe_its_table() {
    let served = shared().await;
    let body = r#"{"TableName":"shared"}"#;
    let describer = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"dynamodb:DescribeTable","Resource":"*"}]}"#;
    ask_as(&served, &sender("carol", Some(describer)), Operation::ProbeTable, body).await.unwrap();
    let denied = ask_as(&served, &sender("alice", Some(TENANT)), Operation::ProbeTable, body).await;
    assert!(refusal(denied, body).contains("dynamodb:DescribeTable"));
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_reads_and_writes_its_own_items() {
    let served = shared().await;
    let alice = sender("alice", Some(TENANT));
    let own = r#"
GetItem {"TableName":"shared","Key":ALICE}
GetItem {"TableName":"TABLE","Key":ALICE}
Query {"TableName":"shared","KeyConditionExpression":"tenant = :t","ExpressionAttributeValues":{":t":{"S":"alice"}}}
BatchGetItem {"RequestItems":{"shared":{"Keys":[ALICE]}}}
TransactGetItems {"TransactItems":[{"Get":{"TableName":"shared","Key":ALICE}}]}
UpdateItem {"TableName":"shared","Key":ALICE,"UpdateExpression":"SET n = id","ReturnValues":"ALL_OLD"}
DeleteItem {"TableName":"shared","Key":ALICE,"ReturnValues":"ALL_OLD"}"#;
    for (_, operation, body) in requests(own, &[("ALICE", ALICE), ("TABLE", TABLE)]) {
        let answer = ask_as(&served, &alice, operation, &body).await;
        assert!(answer.as_ref().is_ok_and(|answer| answer.contains("mine")), "{body}: {answer:?}");
    }
    let put = format!(r#"{{"TransactItems":[{{"Put":{{"TableName":"shared","Item":{ALICE}}}}}]}}"#);
    ask_as(&served, &alice, Operation::TransactWriteItems, &put).await.unwrap();
    // A caller with permission learns what is wrong with the request.
    let wrong = r#"{"TableName":"shared","Key":{"id":{"S":"1"}}}"#;
    let error = ask_as(&served, &alice, Operation::GetItem, wrong).await.unwrap_err();
    assert!(matches!(&error, ApiError::Validation(text) if text.contains("schema")), "{error:?}");
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_count_wherever_a_request_names_them() {
    let served = shared().await;
    let policy = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Resource":"*",
        "Action":["dynamodb:GetItem","dynamodb:UpdateItem","dynamodb:Query","dynamodb:Scan","dynamodb:PartiQL*",
                  "dynamodb:BatchGetItem"],
        "Condition":{"ForAllValues:StringEquals":{"dynamodb:Attributes":["tenant","id","kind"]},
            "StringEqualsIfExists":{"dynamodb:Select":"SPECIFIC_ATTRIBUTES",
                "dynamodb:ReturnValues":["NONE","UPDATED_NEW"]}}}}"#;
    let clerk = sender("clerk", Some(policy));
    for (verdict, operation, body) in
        requests(include_str!("access/attributes.txt"), &[("BOB", BOB)])
    {
        let answer = ask_as(&served, &clerk, operation, &body).await;
        match verdict.as_str() {
            "allowed" => assert!(answer.is_ok(), "{operation:?} {body}: {answer:?}"),
            _ => drop(refusal(answer, &body)),
        }
    }
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_are_held_to_the_keys_that_they_read() {
    let served = shared().await;
    let policy = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"dynamodb:PartiQL*","Resource":"arn:aws:dynamodb:*:*:table/shared*",
         "Condition":{"ForAllValues:StringEquals":{"dynamodb:LeadingKeys":"${aws:username}"}}},
        {"Effect":"Deny","Action":"dynamodb:PartiQLSelect","Resource":"*",
         "Condition":{"Bool":{"dynamodb:FullTableScan":"true"}}}]}"#;
    let alice = sender("alice", Some(policy));
    let ask = async |of: &str| {
        let body = json!({"Statement": format!("SELECT * FROM {of}")}).to_string();
        ask_as(&served, &alice, Operation::ExecuteStatement, &body).await
    };
    for own in [
        "shared WHERE tenant = 'alice'",
        "shared WHERE tenant = 'alice' AND id = '1'",
        "shared WHERE tenant IN ['alice']",
        "shared.local WHERE tenant = 'alice' AND kind = 'note'",
    ] {
        let found = ask(own).await.unwrap_or_else(|error| panic!("{own}: {error:?}"));
        assert!(found.contains("mine") && !found.contains(SECRET), "{own}: {found}");
    }
    for others in [
        "shared",
        "shared WHERE id = '1'",
        "shared WHERE tenant = 'bob'",
        "shared WHERE tenant = 'bob' AND id = '1'",
        "shared WHERE tenant IN ['alice', 'bob']",
        "shared WHERE tenant = 'alice' OR tenant = 'bob'",
        "shared WHERE (tenant = 'alice' AND id = '1') OR (tenant = 'bob' AND id = '1')",
        "shared WHERE tenant <> 'alice'",
        "shared.global WHERE kind = 'note'",
        "shared.local WHERE tenant = 'bob'",
    ] {
        refusal(ask(others).await, others);
    }
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_every_request_has_is_known_to_the_policy_of_a_user_and_of_a_table() {
    let served = shared().await;
    let key = format!(r#"{{"TableName":"shared","Key":{ALICE}}}"#);
    let condition = json!({"IpAddress":{"aws:SourceIp":"127.0.0.1"},
        "Bool":{"aws:SecureTransport":"false"},
        "DateGreaterThan":{"aws:CurrentTime":"2001-01-01T00:00:00Z"},
        "NumericGreaterThan":{"aws:EpochTime":"1"}});
    let mut statement = json!({"Effect":"Allow","Action":"dynamodb:GetItem","Condition":condition,
        "Resource":"arn:aws:dynamodb:${aws:RequestedRegion}:000000000000:table/shared"});
    let policy = |one: &Value| json!({"Version":"2012-10-17","Statement":[one]}).to_string();
    let guest = sender("guest", Some(&policy(&statement)));
    ask_as(&served, &guest, Operation::GetItem, &key).await.unwrap();

    statement["Effect"] = json!("Deny");
    statement["Principal"] = json!("*");
    statement["Resource"] = json!(TABLE);
    let put = json!({"ResourceArn":TABLE,"Policy":policy(&statement)}).to_string();
    ask(&served, Operation::PutResourcePolicy, &put).await.unwrap();
    let root = sender("root", None);
    refusal(ask_as(&served, &root, Operation::GetItem, &key).await, "GetItem");
    let encrypted = Sender { is_encrypted: true, ..root };
    ask_as(&served, &encrypted, Operation::GetItem, &key).await.unwrap();
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_policy_of_a_table_lets_in_and_keeps_out() {
    use Operation::{
        DeleteItem, DeleteResourcePolicy, DeleteTable, GetItem, PutResourcePolicy, Scan,
    };
    let served = shared().await;
    let root = sender("root", None);
    let guest = sender("guest", Some(TENANT));
    let key = format!(r#"{{"TableName":"shared","Key":{ALICE}}}"#);
    assert!(ask_as(&served, &root, GetItem, &key).await.is_ok());
    refusal(ask_as(&served, &guest, GetItem, &key).await, "GetItem");
    let put = |statement: Value, is_confirmed: bool| {
        let policy = json!({"Version":"2012-10-17","Statement":statement}).to_string();
        json!({"ResourceArn":TABLE,"Policy":policy,"ConfirmRemoveSelfResourceAccess":is_confirmed})
            .to_string()
    };
    let statement = json!([
        {"Effect":"Allow","Action":"dynamodb:GetItem","Resource":TABLE,
         "Principal":{"AWS":"arn:aws:iam::000000000000:user/guest"}},
        {"Effect":"Deny","Action":["dynamodb:DeleteTable","dynamodb:Scan"],"Resource":"*","Principal":"*"}]);
    ask_as(&served, &root, PutResourcePolicy, &put(statement, false)).await.unwrap();
    assert!(ask_as(&served, &guest, GetItem, &key).await.is_ok());
    refusal(ask_as(&served, &guest, DeleteItem, &key).await, "DeleteItem");
    let table = r#"{"TableName":"shared"}"#;
    for operation in [DeleteTable, Scan] {
        let text = refusal(ask_as(&served, &root, operation, table).await, operation.name());
        assert!(text.ends_with("with an explicit deny in a resource-based policy"), "{text}");
    }

    let all = json!({"Effect":"Deny","Action":"dynamodb:*","Resource":"*","Principal":"*"});
    let answer = ask_as(&served, &root, PutResourcePolicy, &put(all.clone(), false)).await;
    let text = refusal(answer, "PutResourcePolicy");
    assert!(text.starts_with("The new resource policy will not allow you to update"), "{text}");
    ask_as(&served, &root, PutResourcePolicy, &put(all, true)).await.unwrap();
    let of_table = json!({"ResourceArn":TABLE}).to_string();
    refusal(ask_as(&served, &root, DeleteResourcePolicy, &of_table).await, "DeleteResourcePolicy");
    // Where no access keys are configured nothing is checked.
    ask(&served, DeleteResourcePolicy, &of_table).await.unwrap();
    ask_as(&served, &root, Scan, table).await.unwrap();
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_not_reached_by_the_name_of_another_table() {
    let served = shared().await;
    let backup = back_up(&served, 0, "shared").await;
    let policy = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"dynamodb:*",
        "Resource":"arn:aws:dynamodb:*:*:table/mine*"}}"#;
    let alice = sender("alice", Some(policy));
    let arn = backup.replace("shared", "mine");
    let body = json!({"BackupArn": arn}).to_string();
    for operation in [Operation::DescribeBackup, Operation::DeleteBackup] {
        let error = ask_as(&served, &alice, operation, &body).await.unwrap_err();
        assert_eq!(error, ApiError::BackupNotFound(format!("Backup not found: {arn}")));
    }
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_searches_only_its_own_vectors() {
    let served = shared().await;
    let index = json!({"IndexName": "near", "VectorAttribute": {"AttributeName": "e"}, "Dimensions": 1,
        "SearchSchema": [{"AttributeName": "tenant", "SearchSchemaElementType": "HASH"}],
        "DistanceFunction": "COSINE", "Projection": {"ProjectionType": "ALL"}});
    let body = json!({"TableName": "shared", "VectorIndexUpdates": [{"Create": index}]});
    told(&served, Operation::UpdateTable, &body.to_string()).await;
    let policy = TENANT.replace("Query", "SearchVectors").replace("shared", "shared/index/near");
    let alice = sender("alice", Some(&policy));
    let search = async |sender: &Sender, tenant: &str| {
        let body = json!({"TableName": "shared", "IndexName": "near", "SearchVector": [{"N": "1"}], "TopK": 1,
            "SearchConditionExpression": "tenant = :t", "ExpressionAttributeValues": {":t": {"S": tenant}}});
        ask_as(&served, sender, Operation::SearchVectors, &body.to_string()).await
    };
    crate::cluster_tests::harness::testing::answered(async || search(&alice, "alice").await).await;
    refusal(search(&alice, "bob").await, "a search of another tenant");
    let policy = policy.replace("LeadingKeys", "Attributes").replace("${aws:username}", "tenant");
    refusal(search(&sender("alice", Some(&policy)), "alice").await, "a search of a hidden vector");
    served.cluster.stop().await;
}
