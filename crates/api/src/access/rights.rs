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
use crate::errors::not_found;
use crate::import_export::bulk_puts;
use crate::streams::ShardIterator;
use crate::tables::table_lookup;

/// What a table is filled with and read by, when it is restored or replicated.
const DATA_ACTIONS: [&str; 7] =
    ["BatchWriteItem", "DeleteItem", "GetItem", "PutItem", "Query", "Scan", "UpdateItem"];

/// What an action is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    Table(String),
    Index(String, String),
    /// A stream of a table, by its label.
    Stream(String, String),
    /// Anything else, by its ARN; `*` for nothing in particular.
    Other(String),
}

impl Resource {
    /// The table, or what belongs to it, that an ARN names.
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

    /// The table whose policy, or that of whose stream, is about it.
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
    pub fault: Option<ApiError>,
    /// What is answered in place of a refusal that would tell of something hidden.
    pub otherwise: Option<ApiError>,
}

impl RequiredPermission {
    /// The policy of the resource as it is stored.
    pub fn stored(&self) -> Option<&ResourcePolicy> {
        self.table.as_ref()?.own.policy_of(self.resource.stream())
    }
}

/// The context that a request supplies for one permission.
pub struct RequestContext<'t> {
    table: Option<&'t TableRecord>,
    /// Whether a policy asks which attributes the request names.
    pub with_attributes: bool,
    pub context: Context,
}

impl RequestContext<'_> {
    /// The table, if it serves items.
    pub fn serving(&self) -> Result<&TableRecord, ApiError> {
        self.table.filter(|table| table_lookup::takes_items(table)).ok_or_else(not_found)
    }
}

/// The permissions that a request requires, omitting those that no policy could deny.
pub struct Needs<'a> {
    pub backend: &'a dyn Backend,
    pub region: &'a str,
    pub identity: &'a Identity,
    pub permissions: Vec<RequiredPermission>,
}

impl Needs<'_> {
    pub fn on(&mut self, action: &'static str, resource: Resource) {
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
        let mut permission =
            RequiredPermission { action, resource, table, context, fault: None, otherwise: None };
        let stored = permission.stored();
        if self.identity.policies.is_none() && stored.is_none() {
            return;
        }
        let asks = |stored: &ResourcePolicy| {
            stored.read().is_ok_and(|policy| policy.asks_about(&Key::Attributes))
        };
        let with_attributes =
            self.identity.asks_about(&Key::Attributes) || stored.is_some_and(asks);
        let context = Context::default();
        let mut request_context =
            RequestContext { table: permission.table.as_deref(), with_attributes, context };
        let fault = add_context(&mut request_context).err();
        permission.context = request_context.context;
        permission.fault = fault;
        self.permissions.push(permission);
    }

    /// Adds what an operation needs.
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
            | Operation::TransactWriteItems => items::add(self, operation, fields),
            Operation::ExecuteStatement
            | Operation::BatchExecuteStatement
            | Operation::ExecuteTransaction => statements::add(self, operation, fields),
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
            | Operation::UpdateTimeToLive => self.on(action, table(fields, "TableName")),
            Operation::DescribeContributorInsights | Operation::UpdateContributorInsights => {
                self.on(action, table_or_index(fields));
            }
            Operation::ProbeTable => self.on("DescribeTable", table(fields, "TableName")),
            Operation::CreateTable => self.create_table(fields),
            Operation::UpdateTable => self.update_table(fields),
            Operation::DeleteResourcePolicy
            | Operation::GetResourcePolicy
            | Operation::PutResourcePolicy
            | Operation::ListTagsOfResource
            | Operation::TagResource
            | Operation::UntagResource => self.on(action, of_arn(fields, "ResourceArn")),
            Operation::DescribeStream | Operation::GetShardIterator => {
                self.on(action, of_arn(fields, "StreamArn"));
            }
            Operation::GetRecords => {
                let iterator = text(fields, "ShardIterator");
                let read = ShardIterator::parse(iterator, 0);
                let any = || Resource::Stream("*".to_owned(), "*".to_owned());
                self.on(action, read.map_or_else(|_| any(), |read| Resource::of_arn(&read.stream)));
            }
            Operation::DescribeBackup | Operation::DeleteBackup => self.backup(action, fields),
            Operation::RestoreTableFromBackup => {
                self.backup(action, fields);
                self.data(&Resource::Table(text(fields, "TargetTableName").to_owned()));
            }
            Operation::RestoreTableToPointInTime => self.restore(fields),
            Operation::ExportTableToPointInTime => self.on(action, of_arn(fields, "TableArn")),
            // The operation takes only the ARNs that it would give itself.
            Operation::DescribeExport => {
                self.on(action, Resource::Other(text(fields, "ExportArn").to_owned()));
            }
            Operation::DescribeImport => {
                self.on(action, Resource::Other(text(fields, "ImportArn").to_owned()));
            }
            Operation::CancelBulkOperation | Operation::DescribeBulkOperation => {
                self.on(action, Resource::Other(text(fields, "BulkOperationArn").to_owned()));
            }
            Operation::StartBulkPutItems => {
                self.on("StartBulkOperation", Resource::Other(bulk_puts::arn(self.region, "*")));
                self.on("BulkPutItems", table(fields, "TableName"));
            }
            Operation::ImportTable => {
                if let Some(Node::Fields(made)) = fields.get("TableCreationParameters") {
                    self.on(action, table(made, "TableName"));
                }
            }
            Operation::CreateGlobalTable
            | Operation::UpdateGlobalTable
            | Operation::UpdateGlobalTableSettings => self.global_table(action, fields),
            Operation::DescribeGlobalTable | Operation::DescribeGlobalTableSettings => {
                let name = text(fields, "GlobalTableName");
                self.on(action, Resource::Other(global_table_arn(name)));
            }
            Operation::ListTables => self.on(action, Resource::Table("*".to_owned())),
            Operation::ListStreams => {
                let named = fields.has("TableName").then(|| table_name(text(fields, "TableName")));
                let named = named.unwrap_or("*").to_owned();
                self.on(action, Resource::Stream(named, "*".to_owned()));
            }
            Operation::DescribeEndpoints
            | Operation::DescribeLimits
            | Operation::ListBackups
            | Operation::ListBulkOperations
            | Operation::ListContributorInsights
            | Operation::ListExports
            | Operation::ListGlobalTables
            | Operation::ListImports => self.on(action, Resource::Other("*".to_owned())),
        }
    }

    fn create_table(&mut self, fields: &Fields) {
        let made = table(fields, "TableName");
        self.on("CreateTable", made.clone());
        if fields.has("Tags") {
            self.on("TagResource", made.clone());
        }
        if fields.has("ResourcePolicy") {
            self.on("PutResourcePolicy", made);
        }
    }

    /// Changing replicas requires permissions on the tables in their regions.
    fn update_table(&mut self, fields: &Fields) {
        let changed = table(fields, "TableName");
        let name = changed.table().unwrap_or_default().to_owned();
        self.on("UpdateTable", changed);
        let Some(Node::List(updates)) = fields.get("ReplicaUpdates") else { return };
        for update in updates {
            let Node::Fields(update) = update else { continue };
            for (change, node) in update.nodes() {
                let Node::Fields(member) = node else { continue };
                let there = self.replica(text(member, "RegionName"), &name);
                let actions: &[&'static str] = match change {
                    "Create" => &["CreateTable", "CreateTableReplica"],
                    "Delete" => &["DeleteTable", "DeleteTableReplica"],
                    "Disassociate" => &["DisassociateTableReplica"],
                    _ => &["UpdateTable"],
                };
                actions.iter().for_each(|action| self.on(action, there.clone()));
                if change == "Create" {
                    self.data(&there);
                }
            }
        }
    }

    fn data(&mut self, table: &Resource) {
        DATA_ACTIONS.iter().for_each(|action| self.on(action, table.clone()));
    }

    /// The operation finds a backup by its label alone. If the backup belongs to a different table
    /// than the ARN names, a caller without permission on it is told that it does not exist.
    fn backup(&mut self, action: &'static str, fields: &Fields) {
        let arn = text(fields, "BackupArn");
        let stated = format!("{}{}", table_arn(self.region, ""), table_name(arn));
        let label = backup_records::label(arn).unwrap_or_default();
        let backups = self.backend.backups();
        let found = backups.iter().find(|backup| backup.label() == label);
        let real = found
            .map(|backup| format!("{}/backup/{label}", table_arn(self.region, &backup.table_name)));
        let real = real.filter(|real| *real != stated);
        self.on(action, Resource::Other(stated));
        if let Some(real) = real {
            self.on(action, Resource::Other(real));
            // No policy of a resource is about backups: it is left out where the one before was.
            if let Some(hidden) = self.permissions.last_mut() {
                hidden.otherwise = Some(backup_records::not_found(arn));
            }
        }
    }

    fn restore(&mut self, fields: &Fields) {
        let action = "RestoreTableToPointInTime";
        let arn = text(fields, "SourceTableArn");
        let name = if arn.is_empty() { text(fields, "SourceTableName") } else { table_name(arn) };
        self.on(action, Resource::Table(name.to_owned()));
        // It may be the table of that region which is restored.
        if let Some(region) = arn_region(arn).filter(|region| *region != self.region) {
            self.on(action, self.replica(region, name));
        }
        self.data(&Resource::Table(text(fields, "TargetTableName").to_owned()));
    }

    /// The global table, the table here, and those in the regions that are named.
    fn global_table(&mut self, action: &'static str, fields: &Fields) {
        let name = text(fields, "GlobalTableName");
        self.on(action, Resource::Other(global_table_arn(name)));
        self.on(action, Resource::Table(name.to_owned()));
        let mut regions = BTreeSet::new();
        for (_, node) in fields.nodes() {
            named_regions(node, &mut regions);
        }
        regions.remove(self.region);
        for region in regions {
            self.on(action, self.replica(region, name));
        }
    }

    /// The table of a region. Only the policy of the one here is known.
    fn replica(&self, region: &str, name: &str) -> Resource {
        if region == self.region {
            return Resource::Table(name.to_owned());
        }
        Resource::Other(table_arn(region, name))
    }
}

/// Collects every `RegionName` of a part of a request.
fn named_regions<'f>(node: &'f Node, regions: &mut BTreeSet<&'f str>) {
    match node {
        Node::List(list) => list.iter().for_each(|one| named_regions(one, regions)),
        Node::Fields(fields) => {
            for (member, node) in fields.nodes() {
                match node {
                    Node::Text(region) if member == "RegionName" => {
                        regions.insert(region);
                    }
                    other => named_regions(other, regions),
                }
            }
        }
        _ => {}
    }
}

/// A member of a request; none if its shape lacks it.
pub fn member<'f>(fields: &'f Fields, name: &str) -> Option<&'f Node> {
    if fields.names(name) { fields.get(name) } else { None }
}

/// A text of a request; empty if it is absent.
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

/// What every request about items tells beside them.
pub fn shared(fields: &Fields, enclosing: Option<Operation>) -> Context {
    let capacity = match text(fields, "ReturnConsumedCapacity") {
        "" => "NONE",
        stated => stated,
    };
    let context = Context::default().with(Key::ReturnConsumedCapacity, capacity);
    match enclosing {
        None => context,
        Some(operation) => context.with(Key::EnclosingOperation, operation.name()),
    }
}
