//! The definition of a table.
//!
//! The target is created with the source's keys, indexes, class and tags, and with unlimited on-demand capacity.
//! The settings that would slow down or disturb the copy are applied at the end, by `settings`.
//!
//! Tested below, and by `tests/operations/migration/test_migrate.py`.

use crate::service::{Backoff, Service, error_code_of};
use anyhow::anyhow;
use meridian_client::dynamo::Operation;
use serde_json::{Map, Value, json};
use std::time::Duration;

const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The members that define an index, except its capacity.
pub const INDEX_SETTINGS: [&str; 7] = [
    "IndexName",
    "KeySchema",
    "Projection",
    "VectorAttribute",
    "Dimensions",
    "DistanceFunction",
    "SearchSchema",
];

/// The `Table` of a DescribeTable response.
#[derive(Clone)]
pub struct Description(pub Value);

impl Description {
    /// Distinguishes the table from others of the same name. Two Meridian clusters can assign the same `TableId`.
    pub fn identity(&self) -> String {
        let text = |name: &str| self.0[name].as_str().unwrap_or_default();
        format!("{} {} {}", text("TableArn"), text("TableId"), self.0["CreationDateTime"])
    }

    /// The name and the type of the partition key, and of the sort key if there is one.
    pub fn key(&self) -> Vec<(String, String)> {
        let of_type = |kind: &str| {
            let key =
                array_elements(&self.0["KeySchema"]).iter().find(|it| it["KeyType"] == kind)?;
            let name = key["AttributeName"].as_str()?;
            Some((name.to_owned(), self.attribute_type(name)?.as_str()?.to_owned()))
        };
        ["HASH", "RANGE"].into_iter().filter_map(of_type).collect()
    }

    pub fn attribute_type(&self, name: &str) -> Option<&Value> {
        let definitions = array_elements(&self.0["AttributeDefinitions"]);
        definitions.iter().find(|it| it["AttributeName"] == name).map(|it| &it["AttributeType"])
    }

    /// The ARN and the view type of the stream, if it is enabled.
    pub fn stream(&self) -> Option<(&str, &str)> {
        let specification = &self.0["StreamSpecification"];
        let view_type = specification["StreamViewType"].as_str();
        let arn = self.0["LatestStreamArn"].as_str();
        arn.zip(view_type).filter(|_| specification["StreamEnabled"] == true)
    }

    /// The provisioned read capacity units; `None` for an on-demand table.
    pub fn provisioned_reads(&self) -> Option<u64> {
        let is_on_demand = self.0["BillingModeSummary"]["BillingMode"] == "PAY_PER_REQUEST";
        let units = self.0["ProvisionedThroughput"]["ReadCapacityUnits"].as_u64();
        units.filter(|units| *units > 0 && !is_on_demand)
    }

    /// The member that contains the capacity in this table's billing mode.
    pub fn capacity_setting(&self) -> &'static str {
        self.provisioned_reads().map_or("OnDemandThroughput", |_| "ProvisionedThroughput")
    }

    /// The capacity of this table or one of its indexes, as an object whose only member is [`Self::capacity_setting`].
    /// None if there is no limit.
    pub fn capacity(&self, part: &Value) -> Option<Value> {
        let names = [
            "ReadCapacityUnits",
            "WriteCapacityUnits",
            "MaxReadRequestUnits",
            "MaxWriteRequestUnits",
        ];
        let mut units = select_members(&part[self.capacity_setting()], &names);
        units.retain(|_, units| units.as_i64().is_some_and(|units| units > 0));
        (!units.is_empty()).then(|| json!({ self.capacity_setting(): units }))
    }

    pub fn class(&self) -> Option<&str> {
        self.0["TableClassSummary"]["TableClass"].as_str()
    }

    /// The service's estimate of the table's size, which may be hours old.
    pub fn bytes(&self) -> u64 {
        self.0["TableSizeBytes"].as_u64().unwrap_or(0)
    }

    pub fn is_active(&self) -> bool {
        self.0["TableStatus"] == "ACTIVE"
    }

    /// The request that creates a table like this one.
    fn definition(&self, name: &str) -> Value {
        let mut request = json!({
            "TableName": name, "KeySchema": self.0["KeySchema"], "BillingMode": "PAY_PER_REQUEST",
        });
        let mut keys = array_elements(&self.0["KeySchema"]).to_vec();
        for kind in ["GlobalSecondaryIndexes", "LocalSecondaryIndexes", "VectorIndexes"] {
            let kept =
                array_elements(&self.0[kind]).iter().filter(|it| it["IndexStatus"] != "DELETING");
            let indexes: Vec<Value> =
                kept.map(|it| select_members(it, &INDEX_SETTINGS).into()).collect();
            for schema in ["KeySchema", "SearchSchema"] {
                keys.extend(
                    indexes.iter().flat_map(|index| array_elements(&index[schema])).cloned(),
                );
            }
            if !indexes.is_empty() {
                request[kind] = indexes.into();
            }
        }
        // CreateTable rejects the definition of an attribute that no key uses.
        let is_key =
            |it: &&Value| keys.iter().any(|key| key["AttributeName"] == it["AttributeName"]);
        request["AttributeDefinitions"] = array_elements(&self.0["AttributeDefinitions"])
            .iter()
            .filter(is_key)
            .cloned()
            .collect();
        if let Some(class) = self.class() {
            request["TableClass"] = class.into();
        }
        request
    }

    /// The features of this table that refer to other resources, and that a migration therefore omits.
    pub fn omitted_features(&self) -> Vec<String> {
        let features = [
            (!array_elements(&self.0["Replicas"]).is_empty(), "replicas in other regions"),
            (self.0["SSEDescription"]["KMSMasterKeyArn"].is_string(), "the encryption key"),
        ];
        features.into_iter().filter(|(has, _)| *has).map(|(_, name)| name.to_owned()).collect()
    }
}

pub fn array_elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn select_members(from: &Value, names: &[&str]) -> Map<String, Value> {
    names.iter().filter_map(|name| Some(((*name).to_owned(), from.get(name)?.clone()))).collect()
}

pub async fn find(service: &Service, name: &str) -> anyhow::Result<Option<Description>> {
    match service.call(Operation::DescribeTable, json!({ "TableName": name })).await {
        Ok(mut response) => Ok(response.get_mut("Table").map(|it| Description(it.take()))),
        Err(error) if error_code_of(&error) == Some("ResourceNotFoundException") => Ok(None),
        Err(error) => Err(error),
    }
}

pub async fn describe(service: &Service, name: &str) -> anyhow::Result<Description> {
    find(service, name)
        .await?
        .ok_or_else(|| anyhow!("table {name} does not exist at the {}", service.side))
}

/// Waits until a table that was just created or updated is active and satisfies `is_ready`.
pub async fn wait_until(
    service: &Service,
    name: &str,
    is_ready: impl Fn(&Description) -> bool,
) -> anyhow::Result<Description> {
    let mut backoff = Backoff::default();
    loop {
        if let Some(table) = find(service, name).await?.filter(|it| it.is_active() && is_ready(it))
        {
            return Ok(table);
        }
        tokio::time::sleep(ACTIVE_POLL_INTERVAL).await;
        backoff.wait(anyhow!("table {name} of the {} is not active yet", service.side)).await?;
    }
}

/// The tags of a table, except those that AWS manages.
pub async fn tags(service: &Service, table: &Description) -> anyhow::Result<Vec<Value>> {
    let mut tags = Vec::new();
    let mut page = json!({ "ResourceArn": table.0["TableArn"] });
    loop {
        let response = service.call(Operation::ListTagsOfResource, page.clone()).await?;
        let is_own = |tag: &&Value| tag["Key"].as_str().is_some_and(|key| !key.starts_with("aws:"));
        tags.extend(array_elements(&response["Tags"]).iter().filter(is_own).cloned());
        match response["NextToken"].as_str() {
            Some(token) => page["NextToken"] = token.into(),
            None => return Ok(tags),
        }
    }
}

pub async fn create_like(
    source: &Service,
    table: &Description,
    target: &Service,
    name: &str,
) -> anyhow::Result<()> {
    let mut request = table.definition(name);
    let tags = tags(source, table).await?;
    if !tags.is_empty() {
        request["Tags"] = tags.into();
    }
    match target.call(Operation::CreateTable, request).await {
        // `ResourceInUseException` means that an earlier attempt succeeded without a response.
        Err(error) if error_code_of(&error) != Some("ResourceInUseException") => Err(error),
        _ => Ok(()),
    }
}

/// Enables the stream with a view type, or disables it, and waits for the change.
pub async fn set_stream(
    service: &Service,
    name: &str,
    view_type: Option<&str>,
) -> anyhow::Result<Description> {
    let is_set = |table: &Description| table.stream().is_some() == view_type.is_some();
    if !is_set(&wait_until(service, name, |_| true).await?) {
        let mut specification = json!({ "StreamEnabled": view_type.is_some() });
        if let Some(view_type) = view_type {
            specification["StreamViewType"] = view_type.into();
        }
        let request = json!({ "TableName": name, "StreamSpecification": specification });
        // A repeated request fails if the first one succeeded.
        if let Err(error) = service.call(Operation::UpdateTable, request).await
            && !is_set(&describe(service, name).await?)
        {
            return Err(error);
        }
    }
    wait_until(service, name, is_set).await
}

/// The attribute by which items expire, if time to live is enabled.
pub async fn expiry_attribute(service: &Service, name: &str) -> anyhow::Result<Option<String>> {
    let response =
        service.call(Operation::DescribeTimeToLive, json!({ "TableName": name })).await?;
    let description = &response["TimeToLiveDescription"];
    let is_on = matches!(description["TimeToLiveStatus"].as_str(), Some("ENABLED" | "ENABLING"));
    Ok(description["AttributeName"].as_str().filter(|_| is_on).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_definition_omits_capacity_and_what_create_table_rejects() {
        let key = |name: &str| json!([{ "AttributeName": name, "KeyType": "HASH" }]);
        let attribute = |name: &str| json!({ "AttributeName": name, "AttributeType": "S" });
        let unused =
            json!({ "ReadCapacityUnits": 0, "WriteCapacityUnits": 0, "NumberOfDecreasesToday": 0 });
        let index = |name: &str, status: &str| {
            json!({ "IndexName": name, "KeySchema": key(name), "Projection": {}, "IndexStatus": status,
                "ProvisionedThroughput": unused, "ItemCount": 3 })
        };
        let vector = json!({ "IndexName": "near", "VectorAttribute": { "AttributeName": "e" }, "Dimensions": 2,
            "DistanceFunction": "COSINE", "SearchSchema": [{ "AttributeName": "tenant" }] });
        let table = Description(json!({
            "KeySchema": key("id"),
            "VectorIndexes": [vector],
            "AttributeDefinitions": [attribute("id"), attribute("tenant"), attribute("kept"), attribute("dropped")],
            "GlobalSecondaryIndexes": [index("kept", "ACTIVE"), index("dropped", "DELETING")],
            "LocalSecondaryIndexes": [],
            "ProvisionedThroughput": unused,
            "OnDemandThroughput": { "MaxReadRequestUnits": -1, "MaxWriteRequestUnits": 50 },
        }));
        let expected = json!({
            "TableName": "copy",
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": key("id"),
            "VectorIndexes": [vector],
            "AttributeDefinitions": [attribute("id"), attribute("tenant"), attribute("kept")],
            "GlobalSecondaryIndexes": [{ "IndexName": "kept", "KeySchema": key("kept"), "Projection": {} }],
        });
        assert_eq!(table.definition("copy"), expected);
    }
}
