//! The admin listener: health checks, metrics and admin calls.
//!
//! # Invariants
//!
//! - `/health` and `/metrics` are open; everything else needs the cluster secret in
//!   `x-meridian-secret`, a certificate with the role `admin`, or, where there is no secret, a
//!   caller on this machine. A caller who signs with an access key of the cluster is limited to
//!   that key's permissions.
//! - The blackhole switch never applies to this listener, because the listener is needed to turn
//!   the switch off.
//! - The audit log records every denied call, and every other call that changes something or
//!   returns items, except the notices that routers repeat every second.
//!
//! Tested by `admin/tests.rs`.

mod faults;
mod nonces;
#[cfg(test)]
mod tests;

use crate::audit::{AuditLog, Call, Entry, Source};
use crate::credentials::{Refused, Signatures, Signed};
use crate::faults::Faults;
use crate::listener::{Caller, ConnectionAuth, HttpHandler, HttpResponse, with_connection_close};
use crate::metering::MetricsPage;
use crate::origin::Origin;
use crate::responses::{
    BodyError, REQUEST_ID, RequestIds, answer, discard_body, is_health_check, json, read_body,
    readiness, text,
};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::calls::{self, ParsedCall, Unroutable};
pub use meridian_admin::calls::{Action, action};
use meridian_admin::client::SECRET_HEADER;
use meridian_admin::fault::FaultKind;
use meridian_admin::types::Blackhole;
use meridian_admin::{Body, ErrorCode, ErrorResponse};
use meridian_api::Sender;
use meridian_api::identities::KnownKey;
use meridian_client::Secret;
use meridian_client::tls::Role;
use meridian_control::region::BulkCaller;
use meridian_transport::Switch;
use meridian_wire::ApiError;
pub use nonces::NonceRule;
use nonces::Nonces;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;

const BODY_BYTES_MAX: usize = 1024 * 1024;
/// Timeout for reading the body of an admin call.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest parameters and path of an admin call that the audit log records.
const PARAMETERS_BYTES_MAX: usize = 4096;
const PATH_CHARACTERS_MAX: usize = 256;
/// The delay before a blackhole takes effect, which lets the response be written to the socket first.
const BLACKHOLE_DELAY: Duration = Duration::from_millis(20);

/// The reason why the guard refuses a caller.
#[derive(Debug, Clone, Copy)]
pub enum Denial {
    NotLocal,
    WrongSecret,
}

impl Denial {
    pub fn response(self) -> HttpResponse {
        let (code, text) = match self {
            Denial::NotLocal => (
                ErrorCode::Forbidden,
                "without a cluster secret, admin calls are accepted only from this machine",
            ),
            Denial::WrongSecret => {
                (ErrorCode::SecretRequired, "the cluster secret is missing or wrong")
            }
        };
        coded_error(StatusCode::FORBIDDEN, code, text)
    }
}

/// Authenticates the callers that do not sign with an access key.
#[derive(Debug, Clone)]
pub struct Guard(Option<Secret>);

impl Guard {
    /// Admits callers that know `secret`, or local callers if there is no secret. A certificate with the role `admin`
    /// is always admitted.
    pub fn new(secret: Option<Secret>) -> Self {
        Guard(secret)
    }

    /// Returns how the caller was authenticated, or the reason why it is refused.
    pub fn admit<B>(
        &self,
        request: &Request<B>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> Result<&'static str, Denial> {
        let admitted = self.check(request, caller.role, caller.address)?;
        connection_auth.mark_authenticated();
        Ok(admitted)
    }

    fn check<B>(
        &self,
        request: &Request<B>,
        role: Option<Role>,
        remote: SocketAddr,
    ) -> Result<&'static str, Denial> {
        if role == Some(Role::Admin) {
            return Ok("certificate");
        }
        let Some(secret) = &self.0 else {
            return if remote.ip().to_canonical().is_loopback() {
                Ok("this machine")
            } else {
                Err(Denial::NotLocal)
            };
        };
        let given = request.headers().get(SECRET_HEADER).map_or(&b""[..], |v| v.as_bytes());
        if secret.accepted().any(|accepted| given.ct_eq(accepted.as_bytes()).into()) {
            return Ok("cluster secret");
        }
        tracing::warn!(%remote, "an admin call without the cluster secret was refused");
        Err(Denial::WrongSecret)
    }
}

/// An error response with the general code of its status.
pub fn error(status: StatusCode, text: &str) -> HttpResponse {
    coded_error(status, ErrorCode::of_status(status.as_u16()), text)
}

fn coded_error(status: StatusCode, code: ErrorCode, text: &str) -> HttpResponse {
    json(status, &ErrorResponse::new(code, text).to_json())
}

pub fn unknown_route_response() -> HttpResponse {
    coded_error(StatusCode::NOT_FOUND, ErrorCode::UnknownRoute, "no such admin call")
}

/// Serves the admin requests of a node.
pub struct AdminHandler {
    backend: Arc<dyn AdminBackend>,
    guard: Guard,
    metrics: MetricsPage,
    switch: Switch,
    /// `None` if the listener does not accept access keys.
    signatures: Option<Signatures>,
    nonces: Nonces,
    ids: RequestIds,
    audit: Option<AuditLog>,
    /// `None` for the listener of a playground, which is not a node.
    faults: Option<Arc<Faults>>,
    /// The redacted configuration, or `None` for the listener of a playground.
    config: Option<Value>,
    /// If `None`, no access key may see hot keys.
    scan_check: Option<ScanCheck>,
}

/// Fails with a reason if the sender may not scan the table or the given index.
pub type ScanCheck = Arc<dyn Fn(&Sender, &str, Option<&str>) -> Result<(), String> + Send + Sync>;

/// Whether a request is signed with an access key.
fn is_signed(headers: &HeaderMap) -> bool {
    let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    given.is_some_and(|value| value.starts_with("AWS4-"))
}

/// Returns a refusal if the access key lacks the permission for the call.
fn check_permission(key: &KnownKey, call: &ParsedCall) -> Option<HttpResponse> {
    if call.is_routers_only {
        let text =
            "only routers post notices and reports, with the cluster secret; access keys cannot";
        return Some(error(StatusCode::FORBIDDEN, text));
    }
    if call.permission.is_granted_by(&key.admin) {
        return None;
    }
    let user = key.identity.user.arn();
    let permission = call.permission.name();
    let text = format!(
        "{user} needs the permission `{permission}` for this admin call; an identity administrator \
         can grant it with `meridian admin user rights`"
    );
    Some(error(StatusCode::FORBIDDEN, &text))
}

impl AdminHandler {
    /// Creates the handler for `backend`. `switch` is the blackhole switch of the node's other listeners.
    pub fn new(
        backend: Arc<dyn AdminBackend>,
        guard: Guard,
        metrics: MetricsPage,
        switch: Switch,
    ) -> Self {
        let ids = RequestIds::default();
        AdminHandler {
            backend,
            guard,
            metrics,
            switch,
            signatures: None,
            nonces: Nonces::default(),
            ids,
            audit: None,
            faults: None,
            config: None,
            scan_check: None,
        }
    }

    /// Also accepts requests that are signed with an access key.
    pub fn with_signatures(self, signatures: Signatures) -> Self {
        AdminHandler { signatures: Some(signatures), ..self }
    }

    /// Refuses signed calls that have neither TLS nor a nonce, while the rule says so.
    pub fn with_nonce_rule(mut self, rule: NonceRule) -> Self {
        self.nonces.rule = Some(rule);
        self
    }

    /// Records calls in `audit`, if it is given.
    pub fn with_audit(self, audit: Option<AuditLog>) -> Self {
        AdminHandler { audit, ..self }
    }

    /// Serves `/admin/faults`. The registry must have the same switch as this listener.
    pub fn with_faults(self, faults: Arc<Faults>) -> Self {
        AdminHandler { faults: Some(faults), ..self }
    }

    /// Serves `/admin/config`. The value must not contain secrets.
    pub fn with_config(self, config: Value) -> Self {
        AdminHandler { config: Some(config), ..self }
    }

    /// Lets the access keys that pass the check see the hot keys of a table.
    pub fn with_scan_check(self, check: ScanCheck) -> Self {
        AdminHandler { scan_check: Some(check), ..self }
    }

    /// Returns a refusal if an access key requests the hot keys of a table that it may not scan.
    fn check_hot_keys(
        &self,
        key: &KnownKey,
        caller: Caller,
        action: &Action,
    ) -> Option<HttpResponse> {
        let Action::Call(AdminCall::HotKeys { table, index }) = action else { return None };
        let Origin { address, is_encrypted } = caller.into();
        let sender = Sender {
            identity: Arc::clone(&key.identity),
            access_key: String::new(),
            address,
            is_encrypted,
        };
        let checked = self.scan_check.as_ref().map(|check| check(&sender, table, index.as_deref()));
        let reason = checked
            .unwrap_or_else(|| Err("this listener cannot check policies".to_owned()))
            .err()?;
        Some(error(StatusCode::FORBIDDEN, &reason))
    }

    fn health(&self, check: Result<(), String>) -> HttpResponse {
        readiness(if self.switch.is_on() {
            Err("a blackhole fault is active".to_owned())
        } else {
            check
        })
    }

    async fn handle_call(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> HttpResponse {
        let id = self.ids.next();
        let signatures = self.signatures.as_ref().filter(|_| is_signed(request.headers()));
        // A signature can be verified only after the body has been read.
        let admitted = match signatures {
            None => self.guard.admit(&request, caller, connection_auth).map(Some),
            Some(_) => Ok(None),
        };
        let (head, body) = request.into_parts();
        let request_id = id.to_str().unwrap_or_default();
        let mut call =
            self.audit.as_ref().map(|log| begin_audit(log, request_id, &head, caller, admitted));
        let mut response = match admitted {
            Err(refusal) => refusal.response(),
            Ok(_) => self
                .read_and_execute(&head, body, signatures, caller, connection_auth, &mut call)
                .await
                .unwrap_or_else(|refusal| refusal),
        };
        if let Some(call) = &mut call {
            let status = response.status();
            let reason_phrase = status.canonical_reason().unwrap_or("failed");
            let result = if status.is_success() { "ok" } else { reason_phrase };
            call.is_logged |= status == StatusCode::FORBIDDEN;
            call.entry.set_result(status.as_u16(), result);
        }
        response.headers_mut().insert(REQUEST_ID.clone(), id);
        response
    }

    /// Reads a call, verifies its signature if it has one, and executes it.
    async fn read_and_execute(
        &self,
        head: &Parts,
        body: Incoming,
        signatures: Option<&Signatures>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
        call: &mut Option<Call>,
    ) -> Result<HttpResponse, HttpResponse> {
        let claim =
            match signatures.map(|known| known.claim(head, meridian_client::SERVICE)).transpose() {
                Ok(claim) => claim,
                Err(refused) => {
                    let response = invalid_signature_response(refused, call);
                    return Err(if discard_body(body).await {
                        response
                    } else {
                        with_connection_close(response)
                    });
                }
            };
        let bytes = read_bytes(body).await?;
        let signed = claim.map(|claim| claim.verify_signature(head, &bytes)).transpose();
        let signed = signed.map_err(|refused| invalid_signature_response(refused, call))?;
        if let Some(Signed { key, access_key }) = &signed {
            if let Some(Call { entry, .. }) = call {
                entry.user = Some(key.identity.user.arn().to_owned());
                entry.access_key_id = Some(access_key.clone());
            }
            if let Some(response) = self.nonces.intercept(head, caller.is_encrypted) {
                // A request for a nonce has no effect. A refusal is still audited, because of its status.
                call.iter_mut().for_each(|call| call.is_logged = false);
                return Err(response);
            }
            connection_auth.mark_authenticated();
        }
        let parameters =
            parse_json(&bytes).map_err(|text| error(StatusCode::BAD_REQUEST, &text))?;
        if let Some(call) = call {
            let redacted = without_item_data(parameters.clone());
            let fits = redacted.to_string().len() <= PARAMETERS_BYTES_MAX;
            call.entry.parameters = (fits && !redacted.is_null()).then_some(redacted);
        }
        Ok(self.execute(head, &parameters, caller, signed).await)
    }

    /// Executes a call. A signed call is limited to the permissions of its access key, and any other call is
    /// unrestricted.
    async fn execute(
        &self,
        head: &Parts,
        body: &Value,
        caller: Caller,
        signed: Option<Signed>,
    ) -> HttpResponse {
        let parsed = match calls::parse(&head.method, &head.uri, body) {
            Ok(parsed) => parsed,
            Err(Unroutable::NotFound) => return unknown_route_response(),
            Err(Unroutable::Invalid(text)) => return error(StatusCode::BAD_REQUEST, &text),
        };
        if let Some(Signed { key, .. }) = &signed
            && let Some(refusal) = check_permission(key, &parsed)
                .or_else(|| self.check_hot_keys(key, caller, &parsed.action))
        {
            return refusal;
        }
        let mut action = parsed.action;
        if let Action::Call(AdminCall::Rewind { caller: signer, .. }) = &mut action {
            let Origin { address, is_encrypted } = caller.into();
            *signer = signed.map(|Signed { access_key, .. }| BulkCaller {
                access_key,
                address,
                is_encrypted,
                require_s3_permissions: false,
            });
        }
        match action {
            Action::Blackhole { on } => self.set_blackhole(on),
            Action::Call(call) => respond(self.call(call).await),
            Action::Faults(call) => match &self.faults {
                Some(registry) => respond(faults::run(&call, registry).await),
                None => unknown_route_response(),
            },
            Action::OpenApi => answer(StatusCode::OK, "application/json", meridian_admin::OPENAPI),
            Action::Config => match &self.config {
                Some(config) => json(StatusCode::OK, config),
                None => unknown_route_response(),
            },
        }
    }

    /// The backend decides whether `/admin/fault` is allowed, and the registry applies it.
    async fn call(&self, call: AdminCall) -> Result<Value, AdminError> {
        let untimed_faults = faults::untimed_faults(&call);
        let response = self.backend.call(call).await?;
        if let Some(faults) = &self.faults {
            untimed_faults.into_iter().for_each(|(kind, is_on)| faults.set_untimed(kind, is_on));
        }
        Ok(response)
    }

    fn set_blackhole(&self, on: bool) -> HttpResponse {
        let switch = self.switch.clone();
        let faults = self.faults.clone();
        tokio::spawn(async move {
            tokio::time::sleep(BLACKHOLE_DELAY).await;
            tracing::info!(on, "blackhole fault toggled");
            match faults {
                Some(faults) => faults.set_untimed(FaultKind::Blackhole, on),
                None => switch.set(on),
            }
        });
        json(StatusCode::OK, &Blackhole { blackhole: on }.to_json())
    }
}

/// The response to a call with an invalid signature.
fn invalid_signature_response(refused: Refused, call: &mut Option<Call>) -> HttpResponse {
    if let ApiError::ServiceUnavailable(reason) = &refused.error {
        return error(StatusCode::SERVICE_UNAVAILABLE, reason);
    }
    tracing::warn!(access_key = ?refused.access_key, "an admin call with an invalid signature was refused");
    if let Some(call) = call {
        call.entry.access_key_id = refused.access_key;
    }
    let text = refused.error.message().unwrap_or_default();
    // The later lines contain the canonical request, which is useful only to SDKs.
    error(StatusCode::FORBIDDEN, text.lines().next().unwrap_or_default())
}

/// Starts the audit record of a call. Authorized calls that only read the cluster's state are not recorded, because
/// routers and dashboards make them several times a second.
fn begin_audit(
    log: &AuditLog,
    id: &str,
    head: &Parts,
    caller: Caller,
    admitted: Result<Option<&str>, Denial>,
) -> Call {
    let address = caller.address.ip().to_canonical();
    let mut entry = Entry::new(Source::Admin, id, address, caller.is_encrypted);
    let path = head.uri.path();
    let truncated_path: String = path.chars().take(PATH_CHARACTERS_MAX).collect();
    entry.operation = Some(format!("{} {truncated_path}", head.method));
    entry.user = admitted.ok().flatten().map(str::to_owned);
    let mut call = Call::begin(log, entry);
    call.is_logged = admitted.is_err() || calls::is_audited(&head.method, path);
    call
}

/// Removes the parameters of a rewind that can contain keys or values.
fn without_item_data(mut parameters: Value) -> Value {
    if let Value::Object(fields) = &mut parameters {
        fields.retain(|name, _| name != "values" && name != "after");
        if let Some(rewind) = fields.get_mut("rewind") {
            *rewind = without_item_data(rewind.take());
        }
    }
    parameters
}

/// Reads a JSON body; an empty one is `null`.
pub async fn read_json(body: Incoming) -> Result<Value, HttpResponse> {
    let bytes = read_bytes(body).await?;
    parse_json(&bytes).map_err(|text| error(StatusCode::BAD_REQUEST, &text))
}

async fn read_bytes(body: Incoming) -> Result<Bytes, HttpResponse> {
    let bytes = read_body(body, BODY_BYTES_MAX, BODY_TIMEOUT, |_| Ok(())).await;
    bytes.map_err(|e| match e {
        BodyError::TooLarge => error(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large"),
        BodyError::Slow => error(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time"),
        BodyError::Broken | BodyError::NoMemory => {
            error(StatusCode::BAD_REQUEST, "the body is incomplete")
        }
    })
}

fn parse_json(bytes: &[u8]) -> Result<Value, String> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(bytes).map_err(|e| format!("the body is not JSON: {e}"))
}

fn respond(result: Result<Value, AdminError>) -> HttpResponse {
    match result {
        Ok(value) => json(StatusCode::OK, &value),
        Err(refusal) => error_response(&refusal),
    }
}

fn error_response(refusal: &AdminError) -> HttpResponse {
    let status = match refusal {
        AdminError::NotFound(_) | AdminError::TableNotFound(_) | AdminError::NodeIdsUsed { .. } => {
            StatusCode::NOT_FOUND
        }
        AdminError::Invalid(_) | AdminError::TimeNotArchived(_) => StatusCode::BAD_REQUEST,
        AdminError::Refused(_) | AdminError::AlreadyBootstrapped { .. } => StatusCode::CONFLICT,
        AdminError::Forbidden(_) => StatusCode::FORBIDDEN,
        AdminError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    json(status, &refusal.to_response().to_json())
}

impl HttpHandler for AdminHandler {
    async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        connection_auth: &ConnectionAuth,
    ) -> HttpResponse {
        let is_check = is_health_check(request.method(), request.headers());
        match request.uri().path() {
            "/health/live" if is_check => text(StatusCode::OK, "live"),
            "/health/ready" if is_check => self.health(self.backend.ready().await),
            "/health/region" if is_check => self.health(self.backend.region_ready().await),
            "/metrics" if matches!(*request.method(), Method::GET | Method::HEAD) => {
                answer(StatusCode::OK, MetricsPage::CONTENT_TYPE, self.metrics.render())
            }
            _ => self.handle_call(request, caller, connection_auth).await,
        }
    }

    fn panic_response(&self) -> HttpResponse {
        error(StatusCode::INTERNAL_SERVER_ERROR, "the admin call panicked; see the log")
    }

    fn tls_required_response(&self, text: &'static str) -> HttpResponse {
        error(StatusCode::BAD_REQUEST, text)
    }
}
