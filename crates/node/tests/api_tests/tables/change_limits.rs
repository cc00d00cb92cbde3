//! What may not be changed too often.

use meridian_wire::{ApiError, Operation};

use crate::api_tests::{Served, ask, make_table};

async fn update(served: &Served, name: &str, change: &str) -> Result<serde_json::Value, ApiError> {
    let body = format!(r#"{{"TableName":"{name}",{change}}}"#);
    let answer = ask(served, Operation::UpdateTable, &body).await?;
    Ok(serde_json::from_str(&answer).expect("answers are JSON"))
}

fn text(refused: Result<serde_json::Value, ApiError>) -> String {
    match refused {
        Err(ApiError::LimitExceeded(text)) => text,
        other => panic!("{other:?}"),
    }
}

fn units(units: u64) -> String {
    format!(
        r#""ProvisionedThroughput":{{"ReadCapacityUnits":{units},"WriteCapacityUnits":{units}}}"#
    )
}

fn of_index(asked: u64) -> String {
    format!(
        r#""GlobalSecondaryIndexUpdates":[{{"Update":{{"IndexName":"idx",{}}}}}]"#,
        units(asked)
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fifth_decrease_of_a_day_waits_and_an_index_has_its_own() {
    let served = Served::start(1).await;
    let make = format!(
        r#"{{"TableName":"pace","KeySchema":[{{"AttributeName":"a","KeyType":"HASH"}}],
            "AttributeDefinitions":[{{"AttributeName":"a","AttributeType":"S"}}],{0},
            "GlobalSecondaryIndexes":[{{"IndexName":"idx","Projection":{{"ProjectionType":"ALL"}},
                "KeySchema":[{{"AttributeName":"a","KeyType":"HASH"}}],{0}}}]}}"#,
        units(9)
    );
    ask(&served, Operation::CreateTable, &make).await.unwrap();
    for asked in [8, 7, 6, 5] {
        update(&served, "pace", &units(asked)).await.unwrap();
    }
    let refused = text(update(&served, "pace", &units(4)).await);
    assert!(
        refused.contains("Number of decreases today: 4. Last decrease at Monday, Feb"),
        "{refused}"
    );
    update(&served, "pace", &units(6)).await.expect("more is always possible");
    for asked in [8, 7, 6, 5] {
        update(&served, "pace", &of_index(asked)).await.unwrap();
    }
    text(update(&served, "pace", &of_index(4)).await);
    let shown = ask(&served, Operation::DescribeTable, r#"{"TableName":"pace"}"#).await.unwrap();
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let table = &shown["Table"];
    assert_eq!(table["ProvisionedThroughput"]["NumberOfDecreasesToday"], 4);
    let index = &table["GlobalSecondaryIndexes"][0];
    assert_eq!(index["ProvisionedThroughput"]["NumberOfDecreasesToday"], 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_class_changes_twice_in_thirty_days() {
    let served = Served::start(1).await;
    make_table(&served, "pace").await;
    let rare = r#""TableClass":"STANDARD_INFREQUENT_ACCESS""#;
    let standard = r#""TableClass":"STANDARD""#;
    update(&served, "pace", rare).await.unwrap();
    update(&served, "pace", rare).await.expect("no change");
    update(&served, "pace", standard).await.unwrap();
    let expected = "Subscriber limit exceeded: Updates to TableClass are limited to 2 times in 30 \
                    day(s).";
    for class in [rare, standard] {
        assert_eq!(text(update(&served, "pace", class).await), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fifth_change_of_encryption_in_a_day_waits() {
    let served = Served::start(1).await;
    make_table(&served, "pace").await;
    let on = r#""SSESpecification":{"Enabled":true,"SSEType":"KMS"}"#;
    let off = r#""SSESpecification":{"Enabled":false}"#;
    for change in [on, off, on, off] {
        update(&served, "pace", change).await.unwrap();
    }
    let expected = "Subscriber limit exceeded: Encryption mode changes are limited in the 24h window \
                    ending at 2026-02-03T02:4";
    // Also one that would be wrong in itself.
    for change in [on, off] {
        let refused = text(update(&served, "pace", change).await);
        assert!(refused.starts_with(expected), "{refused}");
        assert!(
            refused.contains("Number of updates today: 4. Last change at 2026-02-02"),
            "{refused}"
        );
    }
}
