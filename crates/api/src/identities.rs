//! Access keys in the form used to verify signatures.

use meridian_access::Identity;
use meridian_control::identities::AdminPermission;
use meridian_wire::sigv4::Credential;
use std::collections::BTreeSet;
use std::sync::Arc;

/// An access key with its credential and permissions.
#[derive(Debug, Clone, PartialEq)]
pub struct KnownKey {
    pub credential: Credential,
    pub identity: Arc<Identity>,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub until_ms: Option<u64>,
    /// The key's permissions at the admin listener.
    pub admin: BTreeSet<AdminPermission>,
}

/// Finds an access key in the current contents of the credentials file.
pub type FileKeys = Arc<dyn Fn(&str) -> Option<Arc<KnownKey>> + Send + Sync>;
