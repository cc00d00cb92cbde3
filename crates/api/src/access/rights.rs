//! The permissions that each operation requires: actions and the resources they apply to.
//!
//! Resources are named with the local region, whichever region an ARN in the request names, because
//! the request acts on the local table.
//!
//! Source: AWS, service authorization reference, and the pages of the DynamoDB developer guide about IAM with
//! backups, global tables and transactions.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_access::{Context, Identity, Key};
use meridian_control::region::{ResourcePolicy, TableRecord};
use meridian_wire::arn::{arn_region, global_table_arn, index_arn, table_arn};
use meridian_wire::{ApiError, Fields, Node, Operation, table_name};

use super::{items, statements};
use crate::backend::Backend;
use crate::backups::backup_records;
use crate::errors::resource_not_found_error;
use crate::import_export::bulk_puts;
use crate::streams::ShardIterator;
use crate::tables::table_lookup;
use meridian_routing::fencing::Tokens;

/// The actions that a restore or replication needs on the table that it fills.
const DATA_ACTIONS: [&str; 7] =
    ["BatchWriteItem", "DeleteItem", "GetItem", "PutItem", "Query", "Scan", "UpdateItem"];

/// The resource to which an action applies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    Table(String),
    Index(String, String),
    /// A stream of a table, by its label.
    Stream(String, String),
    /// Any other resource, identified by its ARN, or `*` if the action has no specific resource.
    Other(String),
}

impl Resource {
    /// Parses the ARN of a table or of one of its subresources.
    pub fn of_arn(arn: &str) -> Self {
        match table_name(arn).split_once('/') {
            None if table_name(arn) == arn => Resource::Other(arn.to_owned()),
            None => Resource::Table(table_name(arn).to_owned()),
            Some((table, rest)) => match rest.strip_prefix("stream/") {
                Some(label) => Resource::Stream(table.to_owned(), label.to_owned()),
                None => Resource::Other(arn.to_owned()),
            },
        }
    }

    pub fn arn(&self, region: &str) -> String {
        match self {
            Resource::Table(table) => table_arn(region, table),
            Resource::Index(table, index) => index_arn(region, table, index),
            Resource::Stream(table, label) => meridian_wire::arn::stream_arn(region, table, label),
            Resource::Other(arn) => arn.clone(),
        }
    }

    /// The table that stores this resource's policy.
    pub fn table(&self) -> Option<&str> {
        match self {
            Resource::Table(table) | Resource::Index(table, _) | Resource::Stream(table, _) => {
                Some(table)
            }
            Resource::Other(_) => None,
        }
    }

    pub fn stream(&self) -> Option<&str> {
        match self {
            Resource::Stream(_, label) => Some(label),
            Resource::Table(_) | Resource::Index(..) | Resource::Other(_) => None,
        }
    }
}

/// One action on one resource.
pub struct RequiredPermission {
    pub action: &'static str,
    pub resource: Resource,
    /// The table that the resource is or belongs to, if it exists.
    pub table: Option<Arc<TableRecord>>,
    pub context: Context,
    /// Why the context could not be read. This error is returned to a caller who has the permission
    /// even without the missing context.
    pub context_error: Option<ApiError>,
    /// The error to return instead of a denial, if the denial would reveal that a resource exists.
    pub denial_override: Option<ApiError>,
}

impl RequiredPermission {
    /// The policy of the resource as it is stored.
    pub fn stored_policy(&self) -> Option<&ResourcePolicy> {
        self.table.as_ref()?.own.policy_of(self.resource.stream())
    }
}

/// The context that a request supplies for one permission.
pub struct RequestContext<'t> {
    table: Option<&'t TableRecord>,
    pub fencing_tokens: Option<&'t Tokens>,
    /// Whether a policy uses the condition key `dynamodb:Attributes`.
    pub with_attributes: bool,
    pub context: Context,
}

impl RequestContext<'_> {
    /// The table, if it serves items.
    pub fn serving_table(&self) -> Result<&TableRecord, ApiError> {
        self.table
            .filter(|table| table_lookup::accepts_item_requests(table, self.fencing_tokens))
            .ok_or_else(resource_not_found_error)
    }
}

/// The permissions that a request requires, omitting those that no policy could deny.
pub struct RequiredPermissions<'a> {
    pub backend: &'a dyn Backend,
    pub region: &'a str,
    pub identity: &'a Identity,
    pub fencing_tokens: Option<&'a Tokens>,
    pub permissions: Vec<RequiredPermission>,
}

impl RequiredPermissions<'_> {
    pub fn require(&mut self, action: &'static str, resource: Resource) {
        self.add_with_context(action, resource, |_| Ok(()));
    }

    /// Adds a permission together with its request context.
    pub fn add_with_context(
        &mut self,
        action: &'static str,
        resource: Resource,
        add_context: impl FnOnce(&mut RequestContext<'_>) -> Result<(), ApiError>,
    ) {
        let table = resource.table().and_then(|name| self.backend.table(name));
        let context = Context::default();
        let mut permission = RequiredPermission {
            action,
            resource,
            table,
            context,
            context_error: None,
            denial_override: None,
        };
        let stored = permission.stored_policy();
        if self.identity.policies.is_none() && stored.is_none() {
            return;
        }
        let uses_attributes = |stored: &ResourcePolicy| {
            stored.parse().is_ok_and(|policy| policy.uses_condition_key(&Key::Attributes))
        };
        let with_attributes = self.identity.uses_condition_key(&Key::Attributes)
            || stored.is_some_and(uses_attributes);
        let context = Context::default();
        let mut request_context = RequestContext {
            table: permission.table.as_deref(),
            fencing_tokens: self.fencing_tokens,
            with_attributes,
            context,
        };
        let context_error = add_context(&mut request_context).err();
        permission.context = request_context.context;
        permission.context_error = context_error;
        self.permissions.push(permission);
    }

    /// Adds the permissions that an operation requires.
    pub fn add(&mut self, operation: Operation, fields: &Fields) {
        let action = operation.name();
        match operation {
            Operation::GetItem
            | Operation::PutItem
            | Operation::UpdateItem
            | Operation::DeleteItem
            | Operation::Query
            | Operation::Scan
            | Operation::SearchVectors
            | Operation::BatchGetItem
            | Operation::BatchWriteItem
            | Operation::TransactGetItems
            | Operation::TransactWriteItems => items::add_permissions(self, operation, fields),
            Operation::ExecuteStatement
            | Operation::BatchExecuteStatement
            | Operation::ExecuteTransaction => statements::add_permissions(self, operation, fields),
            Operation::CreateBackup
            | Operation::DeleteTable
            | Operation::DescribeContinuousBackups
            | Operation::DescribeKinesisStreamingDestination
            | Operation::DisableKinesisStreamingDestination
            | Operation::EnableKinesisStreamingDestination
            | Operation::UpdateKinesisStreamingDestination
            | Operation::DescribeTable
            | Operation::DescribeTableReplicaAutoScaling
            | Operation::DescribeTimeToLive
            | Operation::UpdateContinuousBackups
            | Operation::UpdateTableReplicaAutoScaling
            | Operation::UpdateTimeToLive => self.require(action, table(fields, "TableName")),
            Operation::DescribeContributorInsights | Operation::UpdateContributorInsights => {
                self.require(action, table_or_index(fields));
            }
            Operation::ProbeTable => self.require("DescribeTable", table(fields, "TableName")),
            Operation::CreateTable => self.create_table(fields),
            Operation::UpdateTable => self.update_table(fields),
            Operation::DeleteResourcePolicy
            | Operation::GetResourcePolicy
            | Operation::PutResourcePolicy
            | Operation::ListTagsOfResource
            | Operation::TagResource
            | Operation::UntagResource => self.require(action, of_arn(fields, "ResourceArn")),
            Operation::DescribeStream | Operation::GetShardIterator => {
                self.require(action, of_arn(fields, "StreamArn"));
            }
            Operation::GetRecords => {
                let iterator = text(fields, "ShardIterator");
                let read = ShardIterator::parse(iterator, 0);
                let any = || Resource::Stream("*".to_owned(), "*".to_owned());
                self.require(
                    action,
                    read.map_or_else(|_| any(), |read| Resource::of_arn(&read.stream)),
                );
            }
            Operation::DescribeBackup | Operation::DeleteBackup => self.backup(action, fields),
            Operation::RestoreTableFromBackup => {
                self.backup(action, fields);
                self.require_data_actions(&Resource::Table(
                    text(fields, "TargetTableName").to_owned(),
                ));
            }
            Operation::RestoreTableToPointInTime => self.restore(fields),
            Operation::ExportTableToPointInTime => self.require(action, of_arn(fields, "TableArn")),
            // These operations accept only canonical ARNs.
            Operation::DescribeExport => {
                self.require(action, Resource::Other(text(fields, "ExportArn").to_owned()));
            }
            Operation::DescribeImport => {
                self.require(action, Resource::Other(text(fields, "ImportArn").to_owned()));
            }
            Operation::CancelBulkOperation | Operation::DescribeBulkOperation => {
                self.require(action, Resource::Other(text(fields, "BulkOperationArn").to_owned()));
            }
            Operation::StartBulkPutItems => {
                self.require(
                    "StartBulkOperation",
                    Resource::Other(bulk_puts::arn(self.region, "*")),
                );
                self.require("BulkPutItems", table(fields, "TableName"));
            }
            Operation::ImportTable => {
                if let Some(Node::Fields(created)) = fields.get("TableCreationParameters") {
                    self.require(action, table(created, "TableName"));
                }
            }
            Operation::CreateGlobalTable
            | Operation::UpdateGlobalTable
            | Operation::UpdateGlobalTableSettings => self.global_table(action, fields),
            Operation::DescribeGlobalTable | Operation::DescribeGlobalTableSettings => {
                let name = text(fields, "GlobalTableName");
                self.require(action, Resource::Other(global_table_arn(name)));
            }
            Operation::ListTables => self.require(action, Resource::Table("*".to_owned())),
            Operation::ListStreams => {
                let named = fields.has("TableName").then(|| table_name(text(fields, "TableName")));
                let named = named.unwrap_or("*").to_owned();
                self.require(action, Resource::Stream(named, "*".to_owned()));
            }
            Operation::DescribeEndpoints
            | Operation::DescribeLimits
            | Operation::ListBackups
            | Operation::ListBulkOperations
            | Operation::ListContributorInsights
            | Operation::ListExports
            | Operation::ListGlobalTables
            | Operation::ListImports => self.require(action, Resource::Other("*".to_owned())),
        }
    }

    fn create_table(&mut self, fields: &Fields) {
        let created = table(fields, "TableName");
        self.require("CreateTable", created.clone());
        if fields.has("Tags") {
            self.require("TagResource", created.clone());
        }
        if fields.has("ResourcePolicy") {
            self.require("PutResourcePolicy", created);
        }
    }

    /// Changing replicas requires permissions on the tables in their regions.
    fn update_table(&mut self, fields: &Fields) {
        let changed = table(fields, "TableName");
        let name = changed.table().unwrap_or_default().to_owned();
        self.require("UpdateTable", changed);
        let Some(Node::List(updates)) = fields.get("ReplicaUpdates") else { return };
        for update in updates {
            let Node::Fields(update) = update else { continue };
            for (change, node) in update.nodes() {
                let Node::Fields(member) = node else { continue };
                let remote = self.replica(text(member, "RegionName"), &name);
                let actions: &[&'static str] = match change {
                    "Create" => &["CreateTable", "CreateTableReplica"],
                    "Delete" => &["DeleteTable", "DeleteTableReplica"],
                    "Disassociate" => &["DisassociateTableReplica"],
                    _ => &["UpdateTable"],
                };
                actions.iter().for_each(|action| self.require(action, remote.clone()));
                if change == "Create" {
                    self.require_data_actions(&remote);
                }
            }
        }
    }

    fn require_data_actions(&mut self, table: &Resource) {
        DATA_ACTIONS.iter().for_each(|action| self.require(action, table.clone()));
    }

    /// The operation finds a backup by its label alone. If the backup belongs to a different table
    /// than the ARN names, a caller without permission on it is told that it does not exist.
    fn backup(&mut self, action: &'static str, fields: &Fields) {
        let arn = text(fields, "BackupArn");
        let specified = format!("{}{}", table_arn(self.region, ""), table_name(arn));
        let label = backup_records::parse_label(arn).unwrap_or_default();
        let backups = self.backend.backups();
        let found = backups.iter().find(|backup| backup.label() == label);
        let actual = found
            .map(|backup| format!("{}/backup/{label}", table_arn(self.region, &backup.table_name)));
        let actual = actual.filter(|actual| *actual != specified);
        self.require(action, Resource::Other(specified));
        if let Some(actual) = actual {
            self.require(action, Resource::Other(actual));
            // Backups have no resource policy, so this permission is omitted only if the previous one was too.
            if let Some(hidden) = self.permissions.last_mut() {
                hidden.denial_override = Some(backup_records::not_found_error(arn));
            }
        }
    }

    fn restore(&mut self, fields: &Fields) {
        let action = "RestoreTableToPointInTime";
        let arn = text(fields, "SourceTableArn");
        let name = if arn.is_empty() { text(fields, "SourceTableName") } else { table_name(arn) };
        self.require(action, Resource::Table(name.to_owned()));
        // The source of the restore may be the table in the ARN's region.
        if let Some(region) = arn_region(arn).filter(|region| *region != self.region) {
            self.require(action, self.replica(region, name));
        }
        self.require_data_actions(&Resource::Table(text(fields, "TargetTableName").to_owned()));
    }

    /// Requires the action on the global table, the local table and the replica in each named region.
    fn global_table(&mut self, action: &'static str, fields: &Fields) {
        let name = text(fields, "GlobalTableName");
        self.require(action, Resource::Other(global_table_arn(name)));
        self.require(action, Resource::Table(name.to_owned()));
        let mut regions = BTreeSet::new();
        for (_, node) in fields.nodes() {
            collect_regions(node, &mut regions);
        }
        regions.remove(self.region);
        for region in regions {
            self.require(action, self.replica(region, name));
        }
    }

    /// The table's replica in a region. Only the local replica's resource policy is known.
    fn replica(&self, region: &str, name: &str) -> Resource {
        if region == self.region {
            return Resource::Table(name.to_owned());
        }
        Resource::Other(table_arn(region, name))
    }
}

/// Collects every `RegionName` of a part of a request.
fn collect_regions<'f>(node: &'f Node, regions: &mut BTreeSet<&'f str>) {
    match node {
        Node::List(list) => list.iter().for_each(|element| collect_regions(element, regions)),
        Node::Fields(fields) => {
            for (member, node) in fields.nodes() {
                match node {
                    Node::Text(region) if member == "RegionName" => {
                        regions.insert(region);
                    }
                    other => collect_regions(other, regions),
                }
            }
        }
        _ => {}
    }
}

/// Returns a member of a request, or `None` if the request's shape has no such member.
pub fn member<'f>(fields: &'f Fields, name: &str) -> Option<&'f Node> {
    if fields.shape_has_member(name) { fields.get(name) } else { None }
}

/// Returns a string member of a request, or an empty string if the member is absent.
pub fn text<'f>(fields: &'f Fields, name: &str) -> &'f str {
    match member(fields, name) {
        Some(Node::Text(text)) => text,
        _ => "",
    }
}

/// The table that a member names, by its name or ARN.
pub fn table(fields: &Fields, name: &str) -> Resource {
    Resource::Table(table_name(text(fields, name)).to_owned())
}

/// The table, or its index where the request names one.
pub fn table_or_index(fields: &Fields) -> Resource {
    let name = table_name(text(fields, "TableName")).to_owned();
    match text(fields, "IndexName") {
        "" => Resource::Table(name),
        index => Resource::Index(name, index.to_owned()),
    }
}

fn of_arn(fields: &Fields, name: &str) -> Resource {
    Resource::of_arn(text(fields, name))
}

/// The condition context that all item requests share.
pub fn common_item_context(fields: &Fields, enclosing: Option<Operation>) -> Context {
    let capacity = match text(fields, "ReturnConsumedCapacity") {
        "" => "NONE",
        specified => specified,
    };
    let context = Context::default().with(Key::ReturnConsumedCapacity, capacity);
    match enclosing {
        None => context,
        Some(operation) => context.with(Key::EnclosingOperation, operation.name()),
    }
}
