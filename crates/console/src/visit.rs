//! One request of a session, with the data that the session may see.
//!
//! # Invariants
//!
//! - Without the permission `read`, the snapshot contains nothing but the addresses of the nodes.
//!
//! Tested by `tests/console/test_console_access.py`.

use crate::access::credentials::Credentials;
use crate::access::probes::{self, Permission};
use crate::access::sessions::Session;
use crate::api::{Api, RequestError};
use crate::app::App;
use crate::jobs::{Job, Kind};
use crate::monitor::health::Health;
use crate::monitor::snapshot::Snapshot;
use crate::options::Source;
use crate::parameters::Parameters;
use http::StatusCode;
use meridian_admin::types::Readiness;
use meridian_client::cluster_file::Node;
use meridian_client::tls::Trust;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// Timeout for finding a ready node in a region that has not been polled.
const READY_TIMEOUT: Duration = Duration::from_millis(600);
/// Timeout for finding a ready node for an action, which also probes a region whose last poll failed.
const ACTION_READY_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a page or an action is unavailable.
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    pub message: String,
}

impl Refusal {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Refusal {
        Refusal { status, message: message.into() }
    }

    pub fn not_found(message: impl Into<String>) -> Refusal {
        Refusal::new(StatusCode::NOT_FOUND, message)
    }

    fn missing_permission(permission: Permission) -> Refusal {
        let message = format!(
            "This action requires the operator permission \"{}\", which your credentials do not have. An identity \
             administrator can grant it with \"meridian admin user rights\".",
            permission.name()
        );
        Refusal::new(StatusCode::FORBIDDEN, message)
    }
}

/// Invalid input.
impl From<String> for Refusal {
    fn from(message: String) -> Refusal {
        Refusal::new(StatusCode::BAD_REQUEST, message)
    }
}

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Refusal {
        let is_denied = error.has_code("AccessDeniedException");
        let status = if is_denied { StatusCode::FORBIDDEN } else { StatusCode::BAD_REQUEST };
        Refusal::new(status, error.message)
    }
}

/// A browser's request for a page or an action, with everything that its handler needs.
pub struct PageRequest<'a> {
    pub app: &'a App,
    pub session: Arc<Session>,
    pub path: &'a str,
    /// The query of a GET request, or the form of a POST request.
    pub parameters: Parameters,
    pub may_read: bool,
    pub snapshot: Snapshot,
    health: OnceLock<Health>,
    /// The regions in which this request has found no ready node.
    unready: Mutex<BTreeSet<String>>,
}

impl<'a> PageRequest<'a> {
    pub async fn begin(
        app: &'a App,
        session: Arc<Session>,
        path: &'a str,
        parameters: Parameters,
    ) -> PageRequest<'a> {
        let cluster = app.monitor.cluster();
        let may_read = session.may_read(&cluster).await;
        let snapshot = if may_read {
            app.monitor.view(&session.credentials).await
        } else {
            Snapshot::of(cluster)
        };
        PageRequest {
            app,
            session,
            path,
            parameters,
            may_read,
            snapshot,
            health: OnceLock::new(),
            unready: Mutex::default(),
        }
    }

    pub fn credentials(&self) -> &Credentials {
        &self.session.credentials
    }

    /// The health of the cluster, which is computed once so that all parts of a page agree.
    pub fn health(&self) -> &Health {
        self.health.get_or_init(|| Health::of(&self.snapshot))
    }

    /// Bases the health that this page shows on a prediction that it has just made. Call it before [`Self::health`].
    pub fn use_readiness(&self, readiness: Readiness) {
        self.health.get_or_init(|| Health::of(&self.app.monitor.record_readiness(readiness)));
    }

    pub fn require_read(&self) -> Result<(), Refusal> {
        if self.may_read { Ok(()) } else { Err(Refusal::missing_permission(Permission::Read)) }
    }

    /// Checks the permission with the cluster on every call.
    pub async fn require_operate(&self) -> Result<(), Refusal> {
        match probes::has_permission(
            self.credentials(),
            &self.snapshot.cluster,
            Permission::Operate,
        )
        .await
        {
            Some(true) => Ok(()),
            Some(false) => Err(Refusal::missing_permission(Permission::Operate)),
            None if self.credentials().signed_in_key().is_none() => Ok(()),
            None => Err(Refusal::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "Cannot verify your permission, because no node is responding.",
            )),
        }
    }

    /// The region of the cluster that a parameter names.
    pub fn region(&self, parameter: &str) -> Result<&str, Refusal> {
        let region = self.snapshot.cluster.region(self.parameters.text(parameter));
        Ok(&region
            .map_err(|error| Refusal::not_found(format!("Choose another region: {error}.")))?
            .name)
    }

    /// The region of the parameter `region`. The default is where the router sends traffic, or the first that is up.
    pub fn chosen_region(&self) -> Result<&str, Refusal> {
        if self.parameters.get("region").is_some() {
            return self.region("region");
        }
        let names = self.snapshot.region_names();
        let routed = self.snapshot.routed_region().filter(|name| names.contains(name));
        let up = routed.iter().chain(&names).find(|name| !self.snapshot.is_down(name));
        Ok(up.or(names.first()).copied().unwrap_or_default())
    }

    /// The ready nodes of a region. Fails if there is none.
    pub async fn nodes_in(&self, region: &str) -> Result<Vec<&Node>, String> {
        let unready = || self.unready.lock().unwrap_or_else(PoisonError::into_inner);
        let mut nodes = self.snapshot.ready_nodes(region);
        let is_action = self.path.starts_with("/do/");
        let is_down = unready().contains(region) || (self.snapshot.is_down(region) && !is_action);
        if nodes.is_empty() && !is_down {
            let probes: Vec<_> = self
                .snapshot
                .nodes_of(region)
                .iter()
                .map(|node| self.node_if_ready(node))
                .collect();
            nodes.extend(
                probes::first_conclusive_result(
                    probes,
                    if is_action { ACTION_READY_TIMEOUT } else { READY_TIMEOUT },
                )
                .await,
            );
        }
        if nodes.is_empty() {
            unready().insert(region.to_owned());
            return Err(format!("No node of {region} is ready."));
        }
        Ok(nodes)
    }

    async fn node_if_ready<'n>(&self, node: &'n Node) -> Option<&'n Node> {
        self.credentials().admin(&node.admin).get_succeeds("/health/ready").await.then_some(node)
    }

    pub async fn api<'v>(&'v self, region: &'v str) -> Result<Api<'v>, String> {
        let endpoints =
            self.nodes_in(region).await?.into_iter().map(|node| node.endpoint.as_str()).collect();
        Ok(Api { credentials: self.credentials(), region, endpoints })
    }

    /// The jobs that this session may see, the newest first.
    pub fn jobs(&self) -> Vec<Arc<Job>> {
        let mut jobs = self.app.jobs.list();
        jobs.retain(|job| {
            job.description.author == self.credentials().principal
                || (self.may_read
                    && !matches!(job.description.kind, Kind::Request | Kind::Rewind(_)))
        });
        jobs
    }

    /// The job whose id is in a parameter.
    pub fn job(&self, parameter: &str) -> Option<Arc<Job>> {
        let id: u64 = self.parameters.get(parameter)?.parse().ok()?;
        self.jobs().into_iter().find(|job| job.id == id)
    }

    /// The flags with which the command line reaches this cluster as this session does.
    pub fn cluster_flags(&self, key_file: &str) -> Vec<String> {
        let mut flags = match &self.app.options.source {
            Source::File(file) => vec!["--cluster".to_owned(), file.display().to_string()],
            Source::Node { admin, .. } => vec!["--endpoint".to_owned(), admin.clone()],
        };
        if let Some((_, authority)) = Trust::for_children() {
            flags.extend(["--ca".to_owned(), authority.display().to_string()]);
        }
        flags.extend(self.credentials().flags.iter().cloned());
        if self.credentials().signed_in_key().is_some() {
            flags.extend(["--access-key-file".to_owned(), key_file.to_owned()]);
        }
        flags
    }

    /// The [`PageRequest::cluster_flags`], quoted for display.
    pub fn displayed_flags(&self) -> String {
        crate::command_line::join(&self.cluster_flags("KEY.json"))
    }
}
