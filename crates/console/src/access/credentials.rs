//! The credentials of a session, and the clients that carry them.
//!
//! # Invariants
//!
//! - Only [`Credentials::of_owner`] reads the cluster secret or the environment.
//!
//! Tested by `tests/console/test_console_access.py`.

use crate::options::Owner;
use anyhow::anyhow;
use meridian_admin::client::AdminClient;
use meridian_client::dynamo::Client;
use meridian_client::{AccessKey, Secret};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Timeout for an admin call. Callers that must be quicker set their own.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a request of the DynamoDB API.
const API_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Principal {
    /// Has no credentials, which suffices for a cluster without a secret and access keys.
    #[default]
    Anonymous,
    /// The user who started the console.
    Owner,
    /// Signed in with the access key of this id.
    Key(String),
}

#[derive(Default)]
pub struct Credentials {
    pub principal: Principal,
    /// The flags that pass these credentials to `meridian admin` and `meridian drill`. They do not include a signed-in
    /// key.
    pub flags: Vec<String>,
    secret: Option<Secret>,
    admin_key: Option<AccessKey>,
    api_key: Option<AccessKey>,
    /// The clients by URL. They are cached so that their connections are reused.
    admin_clients: Mutex<BTreeMap<String, Arc<AdminClient>>>,
    api_clients: Mutex<BTreeMap<String, Arc<Client>>>,
}

impl Credentials {
    pub fn of_key(key: AccessKey) -> Credentials {
        Credentials {
            principal: Principal::Key(key.id.clone()),
            admin_key: Some(key.clone()),
            api_key: Some(key),
            ..Credentials::default()
        }
    }

    pub fn of_owner(owner: &Owner) -> anyhow::Result<Credentials> {
        let read_secret = |file: &Path| {
            Secret::read(file)
                .map_err(|reason| anyhow!("--cluster-secret-file {} {reason}", file.display()))
        };
        let admin_key = owner.access_key_file.as_deref().map(AccessKey::read).transpose()?;
        let files = [
            ("--cluster-secret-file", owner.secret_file.as_ref()),
            ("--access-key-file", owner.access_key_file.as_ref()),
            ("--cert", owner.certificate.as_ref().map(|files| &files.0)),
            ("--key", owner.certificate.as_ref().map(|files| &files.1)),
        ];
        let flags = files
            .into_iter()
            .filter_map(|(flag, file)| Some([flag.to_owned(), file?.display().to_string()]));
        Ok(Credentials {
            principal: Principal::Owner,
            flags: flags.flatten().collect(),
            secret: owner.secret_file.as_deref().map(read_secret).transpose()?,
            api_key: admin_key.clone().or_else(AccessKey::from_environment),
            admin_key,
            ..Credentials::default()
        })
    }

    /// The access key with which the user signed in.
    pub fn signed_in_key(&self) -> Option<&AccessKey> {
        self.admin_key.as_ref().filter(|_| self.principal != Principal::Owner)
    }

    /// Routers accept only the cluster secret.
    pub fn uses_access_key(&self) -> bool {
        self.admin_key.is_some()
    }

    pub fn new_admin_client(&self, url: &str, timeout: Duration) -> AdminClient {
        let client = AdminClient::new(url, self.secret.clone(), timeout);
        match &self.admin_key {
            Some(key) => client.with_access_key(key.clone()),
            None => client,
        }
    }

    pub fn admin(&self, url: &str) -> Arc<AdminClient> {
        let mut clients = self.admin_clients.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(self.new_admin_client(url, ADMIN_TIMEOUT));
        Arc::clone(clients.entry(url.to_owned()).or_insert_with(new))
    }

    /// A client for the DynamoDB API of a node in `region`.
    pub fn api(&self, url: &str, region: &str) -> anyhow::Result<Arc<Client>> {
        let mut clients = self.api_clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(url) {
            return Ok(Arc::clone(client));
        }
        let client =
            Client::with_timeout(url, API_TIMEOUT)?.with_access_key(self.api_key.clone(), region);
        Ok(Arc::clone(clients.entry(url.to_owned()).or_insert(Arc::new(client))))
    }
}
