//! The settings that the target receives when the migration is finished.
//!
//! # Invariants
//!
//! - Every step can be repeated.
//! - The steps that are most likely to fail, and that do no harm if the migration continues, come first.
//!
//! Tested below, and by `tests/operations/migration/`.

use crate::pair::TablePair;
use crate::service::Service;
use crate::state::State;
use crate::tables::{
    Description, array_elements, describe, expiry_attribute, select_members, set_stream, tags,
    wait_until,
};
use anyhow::Context;
use meridian_client::dynamo::Operation;
use serde_json::{Value, json};

/// Copies the source's point-in-time recovery, capacity, stream, time to live and deletion protection to the target.
/// Returns the names of the settings that the source has.
pub async fn apply(
    pair: &TablePair,
    state: &State,
    copies_recovery: bool,
) -> anyhow::Result<Vec<&'static str>> {
    let source = &*pair.source.service;
    let source_name = pair.source.name.as_str();
    let target = &*pair.target.service;
    let name = pair.target.name.as_str();
    let view_type = state.view_type.as_deref();
    let mut applied = Vec::new();
    if copies_recovery && copy_recovery(source, source_name, target, name).await? {
        applied.push("point-in-time recovery");
    }
    let failed = "cannot give the target the source's capacity, class and tags";
    if state.created_target && copy_capacity_class_and_tags(pair).await.context(failed)? {
        applied.push("throughput limits");
    }
    if view_type.is_some() {
        set_stream(target, name, view_type).await?;
        applied.push("stream");
    }
    if let Some(attribute) = expiry_attribute(source, source_name).await? {
        let specification = json!({ "Enabled": true, "AttributeName": attribute });
        let request = json!({ "TableName": name, "TimeToLiveSpecification": specification });
        if let Err(error) = target.call(Operation::UpdateTimeToLive, request).await
            && expiry_attribute(target, name).await? != Some(attribute)
        {
            return Err(error);
        }
        applied.push("time to live");
    }
    if describe(source, source_name).await?.0["DeletionProtectionEnabled"] == true {
        if wait_until(target, name, |_| true).await?.0["DeletionProtectionEnabled"] != true {
            let request = json!({ "TableName": name, "DeletionProtectionEnabled": true });
            target.call(Operation::UpdateTable, request).await?;
        }
        applied.push("deletion protection");
    }
    Ok(applied)
}

async fn copy_recovery(
    source: &Service,
    source_name: &str,
    target: &Service,
    name: &str,
) -> anyhow::Result<bool> {
    let copied = async {
        let response = source
            .call(Operation::DescribeContinuousBackups, json!({ "TableName": source_name }))
            .await?;
        let recovery = &response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
        if recovery["PointInTimeRecoveryStatus"] != "ENABLED" {
            return Ok(false);
        }
        let mut specification = select_members(recovery, &["RecoveryPeriodInDays"]);
        specification.insert("PointInTimeRecoveryEnabled".to_owned(), true.into());
        let request =
            json!({ "TableName": name, "PointInTimeRecoverySpecification": specification });
        target.call(Operation::UpdateContinuousBackups, request).await.map(|_| true)
    };
    copied.await.map_err(|error| {
        error.context(
            "cannot enable point-in-time recovery; correct the cause and run the command again, or add \
             --without-recovery",
        )
    })
}

/// Copies the source's capacity, current class and tags to a target that the migration created. Returns true if the
/// source's capacity is limited.
async fn copy_capacity_class_and_tags(pair: &TablePair) -> anyhow::Result<bool> {
    let service = &*pair.target.service;
    let name = &pair.target.name;
    let source = describe(&pair.source.service, &pair.source.name).await?;
    let mut target = wait_until(service, name, |_| true).await?;
    for update in update_requests(&source, &target) {
        let is_done = |target: &Description| !update_requests(&source, target).contains(&update);
        let mut request = update.clone();
        request["TableName"] = name.as_str().into();
        // A repeated request fails if the first one succeeded.
        if let Err(error) = service.call(Operation::UpdateTable, request).await
            && !is_done(&describe(service, name).await?)
        {
            return Err(error);
        }
        target = wait_until(service, name, is_done).await?;
    }
    // Creating the table required the permission to set tags, but not to list them.
    let tags = tags(&pair.source.service, &source).await?;
    if !tags.is_empty() {
        let request = json!({ "ResourceArn": target.0["TableArn"], "Tags": tags });
        // The response has no body.
        service.call_bytes(Operation::TagResource, request.to_string().into_bytes()).await?;
    }
    Ok(source.capacity(&source.0).is_some())
}

/// The UpdateTable requests, without the table's name. A capacity that the user has given the target is kept.
fn update_requests(source: &Description, target: &Description) -> Vec<Value> {
    let is_provisioned = source.provisioned_reads().is_some();
    let table = source.capacity(&source.0);
    let index_update = |index: &Value| {
        let originals = array_elements(&source.0["GlobalSecondaryIndexes"]);
        let original = originals.iter().find(|it| it["IndexName"] == index["IndexName"]);
        let own = original.and_then(|it| source.capacity(it));
        let mut update = if is_provisioned {
            own.or_else(|| table.clone())?
        } else {
            own.filter(|_| target.capacity(index).is_none())?
        };
        update["IndexName"] = index["IndexName"].clone();
        Some(json!({ "Update": update }))
    };
    let indexes = Vec::from_iter(
        array_elements(&target.0["GlobalSecondaryIndexes"]).iter().filter_map(index_update),
    );
    let mut updates = Vec::new();
    match table {
        _ if target.provisioned_reads().is_some() => {}
        Some(mut update) if is_provisioned => {
            update["BillingMode"] = "PROVISIONED".into();
            if !indexes.is_empty() {
                update["GlobalSecondaryIndexUpdates"] = indexes.into();
            }
            updates.push(update);
        }
        maximum => {
            updates.extend(maximum.filter(|_| target.capacity(&target.0).is_none()));
            if !indexes.is_empty() {
                updates.push(json!({ "GlobalSecondaryIndexUpdates": indexes }));
            }
        }
    }
    if let Some(class) = source.class().filter(|it| *it != target.class().unwrap_or("STANDARD")) {
        updates.push(json!({ "TableClass": class }));
    }
    updates
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target() -> Description {
        Description(
            json!({ "GlobalSecondaryIndexes": [{ "IndexName": "a" }, { "IndexName": "own" }] }),
        )
    }

    #[test]
    fn provisioned_capacity_is_set_for_the_table_and_every_index_at_once() {
        let units = |units: u32| json!({ "ReadCapacityUnits": units, "WriteCapacityUnits": units });
        let source = Description(json!({
            "ProvisionedThroughput": units(9),
            "GlobalSecondaryIndexes": [{ "IndexName": "a", "ProvisionedThroughput": units(3) }],
        }));
        let update = |name: &str, count: u32| {
            let index = json!({ "IndexName": name, "ProvisionedThroughput": units(count) });
            json!({ "Update": index })
        };
        let expected = json!({
            "BillingMode": "PROVISIONED",
            "ProvisionedThroughput": units(9),
            "GlobalSecondaryIndexUpdates": [update("a", 3), update("own", 9)],
        });
        assert_eq!(update_requests(&source, &target()), [expected]);
        assert!(update_requests(&source, &source).is_empty());
    }

    #[test]
    fn on_demand_maximums_and_the_class_are_set_separately() {
        let maximum = json!({ "MaxWriteRequestUnits": 50 });
        let source = Description(json!({
            "OnDemandThroughput": { "MaxReadRequestUnits": -1, "MaxWriteRequestUnits": 50 },
            "GlobalSecondaryIndexes": [{ "IndexName": "a", "OnDemandThroughput": maximum }],
            "TableClassSummary": { "TableClass": "STANDARD_INFREQUENT_ACCESS" },
        }));
        let index = json!({ "Update": { "IndexName": "a", "OnDemandThroughput": maximum } });
        let expected = [
            json!({ "OnDemandThroughput": maximum }),
            json!({ "GlobalSecondaryIndexUpdates": [index] }),
            json!({ "TableClass": "STANDARD_INFREQUENT_ACCESS" }),
        ];
        assert_eq!(update_requests(&source, &target()), expected);
        assert!(update_requests(&source, &source).is_empty());
    }
}
