//! The settings of a table, as the DynamoDB API changes and describes them.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::changes::EXPIRES;
use crate::cluster::workload::client::{Client, Failure};
use meridian_wire::Operation;
use serde_json::{Value, json};

const TAG: &str = "owner";
const RECOVERY_DAYS_MAX: u64 = 35;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    Tag,
    Policy,
    DeletionProtection,
    Recovery,
    TimeToLive,
    Stream,
}

fn arn(region: usize, table: &str) -> String {
    format!("arn:aws:dynamodb:{}:000000000000:table/{table}", REGIONS[region])
}

impl Setting {
    /// The settings that each region sets independently.
    pub const REGIONAL: [Setting; 4] =
        [Setting::Tag, Setting::Policy, Setting::DeletionProtection, Setting::Recovery];
    /// The settings that all replicas share. The simulation enables them, but never disables them.
    pub const SHARED: [Setting; 2] = [Setting::TimeToLive, Setting::Stream];

    /// Returns one of the possible values of the setting.
    pub fn value(self, number: u64) -> Value {
        match self {
            Setting::Tag | Setting::Policy => json!(format!("n{number}")),
            Setting::DeletionProtection => json!(!number.is_multiple_of(3)),
            Setting::Recovery => json!(1 + number % RECOVERY_DAYS_MAX),
            Setting::TimeToLive => json!(EXPIRES),
            Setting::Stream => json!("NEW_AND_OLD_IMAGES"),
        }
    }

    pub fn request(self, region: usize, table: &str, value: &Value) -> (Operation, Value) {
        let arn = arn(region, table);
        let of_table = |field: &str, content| json!({"TableName": table, field: content});
        match self {
            Setting::Tag => (
                Operation::TagResource,
                json!({"ResourceArn": arn, "Tags": [{"Key": TAG, "Value": value}]}),
            ),
            Setting::Policy => {
                let statement = json!({
                    "Sid": value,
                    "Effect": "Allow",
                    "Principal": {"AWS": "arn:aws:iam::123456789012:root"},
                    "Action": "dynamodb:GetItem",
                    "Resource": "*",
                });
                let policy = json!({"Version": "2012-10-17", "Statement": [statement]}).to_string();
                (Operation::PutResourcePolicy, json!({"ResourceArn": arn, "Policy": policy}))
            }
            Setting::DeletionProtection => {
                (Operation::UpdateTable, of_table("DeletionProtectionEnabled", value.clone()))
            }
            Setting::Recovery => {
                let recovery =
                    json!({"PointInTimeRecoveryEnabled": true, "RecoveryPeriodInDays": value});
                let body = of_table("PointInTimeRecoverySpecification", recovery);
                (Operation::UpdateContinuousBackups, body)
            }
            Setting::TimeToLive => {
                let expiry = json!({"Enabled": true, "AttributeName": value});
                (Operation::UpdateTimeToLive, of_table("TimeToLiveSpecification", expiry))
            }
            Setting::Stream => {
                let stream = json!({"StreamEnabled": true, "StreamViewType": value});
                (Operation::UpdateTable, of_table("StreamSpecification", stream))
            }
        }
    }

    /// Reads the setting in the client's region. Returns null if it is not set.
    pub async fn read(
        self,
        client: &mut Client,
        region: usize,
        table: &str,
    ) -> Result<Value, Failure> {
        let (operation, path) = match self {
            Setting::Tag => (Operation::ListTagsOfResource, "/Tags/0/Value"),
            Setting::Policy => (Operation::GetResourcePolicy, "/Statement/0/Sid"),
            Setting::DeletionProtection => {
                (Operation::DescribeTable, "/Table/DeletionProtectionEnabled")
            }
            Setting::Recovery => (
                Operation::DescribeContinuousBackups,
                "/ContinuousBackupsDescription/PointInTimeRecoveryDescription/RecoveryPeriodInDays",
            ),
            Setting::TimeToLive => {
                (Operation::DescribeTimeToLive, "/TimeToLiveDescription/AttributeName")
            }
            Setting::Stream => {
                (Operation::DescribeTable, "/Table/StreamSpecification/StreamViewType")
            }
        };
        let body = match self {
            Setting::Tag | Setting::Policy => json!({"ResourceArn": arn(region, table)}),
            _ => json!({"TableName": table}),
        };
        let mut response = client.attempt(operation, &body).await?;
        if let Some(policy) = response["Policy"].as_str() {
            response = serde_json::from_str(policy).expect("a policy is JSON");
        }
        Ok(response.pointer(path).cloned().unwrap_or_default())
    }
}
