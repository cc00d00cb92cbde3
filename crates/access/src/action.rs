//! The actions that policies can name: those of DynamoDB, and the S3 actions that imports and
//! exports need.
//!
//! Source: AWS, service authorization reference, "Actions, resources, and condition keys for Amazon DynamoDB".

use std::fmt;

use crate::document::PolicyError;
use crate::pattern::Wildcards;

/// All actions of DynamoDB, including those that this server never checks, because policies written for AWS name them.
const NAMES: [&str; 84] = [
    "AssociateTableReplica",
    "BatchGetItem",
    "BatchWriteItem",
    "BulkPutItems",
    "CancelBulkOperation",
    "ConditionCheckItem",
    "CreateBackup",
    "CreateGlobalTable",
    "CreateTable",
    "CreateTableReplica",
    "DeleteBackup",
    "DeleteItem",
    "DeleteResourcePolicy",
    "DeleteTable",
    "DeleteTableReplica",
    "DescribeBackup",
    "DescribeBulkOperation",
    "DescribeContinuousBackups",
    "DescribeContributorInsights",
    "DescribeEndpoints",
    "DescribeExport",
    "DescribeGlobalTable",
    "DescribeGlobalTableSettings",
    "DescribeImport",
    "DescribeKinesisStreamingDestination",
    "DescribeLimits",
    "DescribeReservedCapacity",
    "DescribeReservedCapacityOfferings",
    "DescribeStream",
    "DescribeTable",
    "DescribeTableReplicaAutoScaling",
    "DescribeTimeToLive",
    "DisableKinesisStreamingDestination",
    "DisassociateTableReplica",
    "EnableKinesisStreamingDestination",
    "ExportTableToPointInTime",
    "GetAbacStatus",
    "GetItem",
    "GetRecords",
    "GetResourcePolicy",
    "GetShardIterator",
    "ImportTable",
    "InjectError",
    "ListBackups",
    "ListBulkOperations",
    "ListContributorInsights",
    "ListExports",
    "ListGlobalTables",
    "ListImports",
    "ListStreams",
    "ListTables",
    "ListTagsOfResource",
    "PartiQLDelete",
    "PartiQLInsert",
    "PartiQLSelect",
    "PartiQLUpdate",
    "PurchaseReservedCapacityOfferings",
    "PutItem",
    "PutResourcePolicy",
    "Query",
    "ReadDataForReplication",
    "ReplicateSettings",
    "RestoreTableFromAwsBackup",
    "RestoreTableFromBackup",
    "RestoreTableToPointInTime",
    "Scan",
    "SearchVectors",
    "StartAwsBackupJob",
    "StartBulkOperation",
    "StartBulkPutItems",
    "TagResource",
    "UntagResource",
    "UpdateAbacStatus",
    "UpdateContinuousBackups",
    "UpdateContributorInsights",
    "UpdateGlobalTable",
    "UpdateGlobalTableSettings",
    "UpdateGlobalTableVersion",
    "UpdateItem",
    "UpdateKinesisStreamingDestination",
    "UpdateTable",
    "UpdateTableReplicaAutoScaling",
    "UpdateTimeToLive",
    "WriteDataForReplication",
];

/// The operations that are not policy actions, because each of their parts is authorized separately. Each has an
/// example of such a part's action.
const COMPOSITE_OPERATIONS: [(&str, &str); 5] = [
    ("BatchExecuteStatement", "PartiQLSelect"),
    ("ExecuteStatement", "PartiQLSelect"),
    ("ExecuteTransaction", "PartiQLSelect"),
    ("TransactGetItems", "GetItem"),
    ("TransactWriteItems", "PutItem"),
];

const SERVICE: &str = "dynamodb";

/// The actions of S3 that imports and exports need. They are numbered after [`NAMES`].
const S3_NAMES: [&str; 5] =
    ["AbortMultipartUpload", "GetObject", "ListBucket", "PutObject", "PutObjectAcl"];
const S3: &str = "s3";
/// The bit that represents all other actions of S3.
const S3_OTHERS: u128 = 1 << (NAMES.len() + S3_NAMES.len());
const ALL: u128 = S3_OTHERS | (S3_OTHERS - 1);

/// One action. It is displayed as policies spell it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Action(usize);

impl Action {
    /// Finds an action of DynamoDB by its name without the service (`GetItem`), or one of S3 by its
    /// full name (`s3:GetObject`).
    pub fn named(name: &str) -> Option<Self> {
        let (service, name) = name.split_once(':').unwrap_or((SERVICE, name));
        Action::of(service).find(|action| action.parts().1 == name)
    }

    fn of(service: &str) -> impl Iterator<Item = Action> {
        let numbers = match service {
            SERVICE => 0..NAMES.len(),
            S3 => NAMES.len()..NAMES.len() + S3_NAMES.len(),
            _ => 0..0,
        };
        numbers.map(Action)
    }

    /// Returns the service and the name of the action.
    fn parts(self) -> (&'static str, &'static str) {
        match self.0.checked_sub(NAMES.len()) {
            None => (SERVICE, NAMES[self.0]),
            Some(number) => (S3, S3_NAMES[number]),
        }
    }

    /// Whether the action applies to the objects of a bucket. Such an action is requested for all objects under a
    /// prefix.
    pub(crate) fn is_on_objects(self) -> bool {
        matches!(self.parts(), (S3, name) if name != "ListBucket")
    }

    fn bit(self) -> u128 {
        1 << self.0
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (service, name) = self.parts();
        write!(f, "{service}:{name}")
    }
}

/// A set of actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Actions(u128);

impl Actions {
    /// Parses the actions of an `Action` element or, if `is_negated`, the complement of those of a `NotAction` element.
    pub fn parse(patterns: &[String], is_negated: bool) -> Result<Self, PolicyError> {
        let mut named = 0;
        for pattern in patterns {
            named |= matching_actions(pattern, is_negated)?;
        }
        Ok(Actions(if is_negated { ALL & !named } else { named }))
    }

    pub fn contains(self, action: Action) -> bool {
        self.0 & action.bit() != 0
    }

    /// Whether the set contains no action of DynamoDB or S3.
    pub fn are_of_other_services(self) -> bool {
        self.0 == 0
    }
}

/// The actions that a pattern with wildcards matches, ignoring case. A pattern for another service matches none.
fn matching_actions(pattern: &str, is_negated: bool) -> Result<u128, PolicyError> {
    let (service, name) = match pattern.split_once(':') {
        Some(parts) => parts,
        None if pattern == "*" => return Ok(ALL),
        None => {
            return Err(PolicyError::new(format!(
                "the action \"{pattern}\" names no service: write \"{SERVICE}:{pattern}\""
            )));
        }
    };
    let service = Wildcards::new(service);
    let mut set = 0;
    if service.match_ignoring_case(SERVICE) {
        set |= of_dynamodb(pattern, name)?;
    }
    if service.match_ignoring_case(S3) {
        // The other actions of S3 are not listed here. Any pattern may match one of them, but only
        // `*` is certain to match all of them, as `NotAction` requires.
        let others = if !is_negated || name == "*" { S3_OTHERS } else { 0 };
        set |= named_in(S3, name) | others;
    }
    Ok(set)
}

fn of_dynamodb(pattern: &str, name: &str) -> Result<u128, PolicyError> {
    if let Some((_, part)) =
        COMPOSITE_OPERATIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))
    {
        return Err(PolicyError::new(format!(
            "\"{pattern}\" is not a policy action: name the actions of its parts, such as \
             \"{SERVICE}:{part}\""
        )));
    }
    match named_in(SERVICE, name) {
        0 => Err(PolicyError::new(format!("\"{pattern}\" is not a DynamoDB action"))),
        set => Ok(set),
    }
}

/// The actions of a service that a name with wildcards matches.
fn named_in(service: &str, name: &str) -> u128 {
    let wanted = Wildcards::new(name);
    let is_match = |action: &Action| wanted.match_ignoring_case(action.parts().1);
    Action::of(service).filter(is_match).fold(0, |set, action| set | action.bit())
}
