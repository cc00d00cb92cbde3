//! The startup options of a node.

use meridian_api::identities::FileKeys;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_backup::buckets::Buckets;
use meridian_delivery::destination::Destination;
use meridian_replica::options::Options;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

/// The startup options of a node.
pub struct NodeOptions {
    pub options: Options,
    /// Where the point-in-time archive is; none is kept without it.
    pub archive: Option<ArchiveOptions>,
    /// The buckets of exports and imports.
    pub buckets: Buckets,
    pub vaults: BTreeMap<String, Vault>,
    /// Where triggers and Kinesis destinations may deliver.
    pub destinations: BTreeMap<String, Destination>,
    /// Opens the keys by which the data is encrypted; none leaves it as it is.
    pub master_key: Option<MasterKey>,
    /// The same for the tables that name one of them. They need a master key.
    pub named_keys: BTreeMap<String, MasterKey>,
    pub file_keys: FileKeys,
    /// Whether a signed admin call without TLS needs a nonce. None for the default of the cluster.
    pub require_admin_nonces: Option<bool>,
    /// Whether a `KMSMasterKeyId` that would have no effect is refused. None for the default of the cluster.
    pub require_named_keys: Option<bool>,
}

impl Deref for NodeOptions {
    type Target = Options;

    fn deref(&self) -> &Options {
        &self.options
    }
}

impl DerefMut for NodeOptions {
    fn deref_mut(&mut self) -> &mut Options {
        &mut self.options
    }
}
