//! The startup options of a node.

use meridian_api::identities::FileKeys;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_backup::buckets::Buckets;
use meridian_delivery::destination::Destination;
use meridian_replica::options::Options;
use std::collections::BTreeMap;

/// Lists the ids of the access keys in the credentials file.
type FileKeyIds = std::sync::Arc<dyn Fn() -> Vec<String> + Send + Sync>;

/// How the process around the node serves clients. The node only reports this, as evidence for readiness.
#[derive(Default)]
pub struct ClientService {
    pub requires_keys: bool,
    pub file_key_ids: Option<FileKeyIds>,
    pub cpu_quota_cores: Option<f64>,
}

/// The startup options of a node.
pub struct NodeOptions {
    pub options: Options,
    /// The location of the point-in-time archive. `None` disables archiving.
    pub archive: Option<ArchiveOptions>,
    /// The buckets of exports and imports.
    pub buckets: Buckets,
    pub vaults: BTreeMap<String, Vault>,
    /// Where triggers and Kinesis destinations may deliver.
    pub destinations: BTreeMap<String, Destination>,
    /// Encrypts the node's data keys. With `None`, the data is not encrypted.
    pub master_key: Option<MasterKey>,
    /// Encrypt the data keys of the tables that select them by name. Named keys require a master key.
    pub named_keys: BTreeMap<String, MasterKey>,
    pub file_keys: FileKeys,
    pub clients: ClientService,
    /// Whether a signed admin call without TLS needs a nonce.
    pub require_admin_nonces: bool,
    /// Whether a `KMSMasterKeyId` that would have no effect is refused.
    pub require_named_keys: bool,
    /// Whether the node may open, and irreversibly upgrade, a data directory that was not finalized with 0.6.0 or later.
    pub upgrade_without_rollback: bool,
}
