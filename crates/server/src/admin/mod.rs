//! The admin listener: health checks, metrics and admin calls.
//!
//! # Invariants
//!
//! - `/health` and `/metrics` are open; everything else needs the cluster secret in
//!   `x-meridian-secret`, a certificate with the role `admin`, or, where there is no secret, a
//!   caller on this machine. A caller who signs with an access key of the cluster is limited to
//!   that key's permissions.
//! - The black-hole switch never applies to this listener, because the listener is needed to turn
//!   the switch off.
//! - The audit log records every denied call, and every other call that changes something or
//!   returns items, except the notices that routers repeat every second.
//!
//! Tested by `admin/tests.rs`.

mod faults;
mod nonces;
mod route;
#[cfg(test)]
mod tests;

use crate::answers::{
    BodyError, REQUEST_ID, RequestIds, answer, forget_body, is_health_check, json, read_body,
    readiness, text,
};
use crate::audit::{AuditLog, Call, Entry, Source};
use crate::credentials::{Refused, Signatures, Signed};
use crate::faults::Faults;
use crate::listener::{Answer, Caller, HttpResponse, Standing, closing};
use crate::metering::MetricsPage;
use crate::origin::Origin;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::client::SECRET_HEADER;
use meridian_admin::fault::FaultKind;
use meridian_admin::notice::NOTICES_PATH;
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
pub use route::{Action, Unroutable, action};
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Largest body of an admin call, bytes.
const BODY_BYTES_MAX: usize = 1024 * 1024;
/// Timeout for reading the body of an admin call.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest parameters and path of an admin call that are in the audit log.
const PARAMETERS_BYTES_MAX: usize = 4096;
const PATH_CHARACTERS_MAX: usize = 256;
/// A black hole takes effect so long after its answer was handed to the socket.
const BLACKHOLE_DELAY: Duration = Duration::from_millis(20);

/// Why the guard refuses a caller.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Denial {
    NotLocal,
    WrongSecret,
}

impl Denial {
    pub(crate) fn response(self) -> HttpResponse {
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

/// Who may call.
#[derive(Debug, Clone)]
pub struct Guard(Option<Secret>);

impl Guard {
    /// Admits those who know `secret`; without one, those on this machine. Also who has the role `admin`.
    pub fn new(secret: Option<Secret>) -> Self {
        Guard(secret)
    }

    /// Tells how a caller has proven that it may go on, or why it may not.
    pub(crate) fn admit<B>(
        &self,
        request: &Request<B>,
        caller: Caller,
        standing: &Standing,
    ) -> Result<&'static str, Denial> {
        let admitted = self.check(request, caller.role, caller.address)?;
        standing.become_known();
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
        if secret.accepted().any(|one| same(given, one.as_bytes())) {
            return Ok("cluster secret");
        }
        tracing::warn!(%remote, "an admin call without the cluster secret was refused");
        Err(Denial::WrongSecret)
    }
}

/// Compares in a time that does not depend on where the difference is.
pub fn same(given: &[u8], secret: &[u8]) -> bool {
    let length = u8::from(given.len() != secret.len());
    let differing = (0..secret.len()).fold(length, |differing, at| {
        let byte = given.get(at).copied().unwrap_or_default();
        std::hint::black_box(differing | (byte ^ secret[at]))
    });
    differing == 0
}

/// An error response with the general code of its status.
pub(crate) fn error(status: StatusCode, text: &str) -> HttpResponse {
    coded_error(status, ErrorCode::of_status(status.as_u16()), text)
}

fn coded_error(status: StatusCode, code: ErrorCode, text: &str) -> HttpResponse {
    json(status, &ErrorResponse::new(code, text).to_json())
}

pub(crate) fn unknown_route() -> HttpResponse {
    coded_error(StatusCode::NOT_FOUND, ErrorCode::UnknownRoute, "no such admin call")
}

/// Answers the admin requests of a node.
pub struct AdminEdge {
    backend: Arc<dyn AdminBackend>,
    guard: Guard,
    metrics: MetricsPage,
    switch: Switch,
    /// None where access keys are not taken.
    signatures: Option<Signatures>,
    nonces: Nonces,
    ids: RequestIds,
    audit: Option<AuditLog>,
    /// None at the listener of a playground, which is not a node.
    faults: Option<Arc<Faults>>,
    /// The redacted configuration; none at the listener of a playground.
    config: Option<Value>,
    /// Without it, no access key may see hot keys.
    scan_check: Option<ScanCheck>,
}

/// Refuses a sender who may not scan a table or one of its indexes, with the reason.
pub type ScanCheck = Arc<dyn Fn(&Sender, &str, Option<&str>) -> Result<(), String> + Send + Sync>;

/// Whether a request is signed with an access key.
fn is_signed(headers: &HeaderMap) -> bool {
    let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    given.is_some_and(|value| value.starts_with("AWS4-"))
}

/// The refusal of who may not do something.
fn not_allowed(key: &KnownKey, action: &Action) -> Option<HttpResponse> {
    if matches!(action, Action::Call(AdminCall::Notices(_))) {
        let text = "only routers post notices, with the cluster secret; access keys cannot";
        return Some(error(StatusCode::FORBIDDEN, text));
    }
    let needed = action.needs();
    (!needed.is_among(&key.admin)).then(|| {
        let (who, needed) = (key.identity.user.arn(), needed.name());
        let text = format!(
            "{who} needs the permission `{needed}` for this admin call; an identity administrator \
             can grant it with `meridian admin user rights`"
        );
        error(StatusCode::FORBIDDEN, &text)
    })
}

impl AdminEdge {
    /// Puts the listener's answers before `backend`. `switch` is that of the node's listeners.
    pub fn new(
        backend: Arc<dyn AdminBackend>,
        guard: Guard,
        metrics: MetricsPage,
        switch: Switch,
    ) -> Self {
        let ids = RequestIds::new();
        AdminEdge {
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

    /// Takes requests that are signed with an access key, too.
    pub fn with_signatures(self, signatures: Signatures) -> Self {
        AdminEdge { signatures: Some(signatures), ..self }
    }

    /// Refuses signed calls that have neither TLS nor a nonce, while the rule says so.
    pub fn with_nonce_rule(mut self, rule: NonceRule) -> Self {
        self.nonces.rule = Some(rule);
        self
    }

    /// Notes calls in `audit`, if there is one.
    pub fn with_audit(self, audit: Option<AuditLog>) -> Self {
        AdminEdge { audit, ..self }
    }

    /// Serves `/admin/faults`. The registry must have the same switch as this listener.
    pub fn with_faults(self, faults: Arc<Faults>) -> Self {
        AdminEdge { faults: Some(faults), ..self }
    }

    /// Serves `/admin/config`. The value must not contain secrets.
    pub fn with_config(self, config: Value) -> Self {
        AdminEdge { config: Some(config), ..self }
    }

    /// Lets the access keys that pass the check see the hot keys of a table.
    pub fn with_scan_check(self, check: ScanCheck) -> Self {
        AdminEdge { scan_check: Some(check), ..self }
    }

    /// The refusal of a key that asks for user data of a table without the permission to scan it.
    fn hides_keys(&self, key: &KnownKey, caller: Caller, action: &Action) -> Option<HttpResponse> {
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

    async fn act(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        standing: &Standing,
    ) -> HttpResponse {
        let id = self.ids.next();
        let signatures = self.signatures.as_ref().filter(|_| is_signed(request.headers()));
        // Who signs a call is known when it is read.
        let admitted = match signatures {
            None => self.guard.admit(&request, caller, standing).map(Some),
            Some(_) => Ok(None),
        };
        let (head, body) = request.into_parts();
        let shown = id.to_str().unwrap_or_default();
        let mut call = self.audit.as_ref().map(|log| noted(log, shown, &head, caller, admitted));
        let mut response = match admitted {
            Err(refusal) => refusal.response(),
            Ok(_) => self
                .hear(&head, body, signatures, (caller, standing), &mut call)
                .await
                .unwrap_or_else(|e| e),
        };
        if let Some(call) = &mut call {
            let status = response.status();
            let failed = status.canonical_reason().unwrap_or("failed");
            let result = if status.is_success() { "ok" } else { failed };
            call.is_noted |= status == StatusCode::FORBIDDEN;
            call.entry.answered(status.as_u16(), result);
        }
        response.headers_mut().insert(REQUEST_ID.clone(), id);
        response
    }

    /// Reads a call, finds out who signed it, if anybody did, and carries it out.
    async fn hear(
        &self,
        head: &Parts,
        body: Incoming,
        signatures: Option<&Signatures>,
        (caller, standing): (Caller, &Standing),
        call: &mut Option<Call>,
    ) -> Result<HttpResponse, HttpResponse> {
        let claim =
            match signatures.map(|known| known.claim(head, meridian_client::SERVICE)).transpose() {
                Ok(claim) => claim,
                Err(refused) => {
                    let response = wrongly_signed(refused, call);
                    return Err(if forget_body(body).await { response } else { closing(response) });
                }
            };
        let bytes = read_bytes(body).await?;
        let signed = claim.map(|claim| claim.prove(head, &bytes)).transpose();
        let signed = signed.map_err(|refused| wrongly_signed(refused, call))?;
        if let Some(Signed { key, access_key }) = &signed {
            if let Some(Call { entry, .. }) = call {
                entry.user = Some(key.identity.user.arn().to_owned());
                entry.access_key_id = Some(access_key.clone());
            }
            if let Some(response) = self.nonces.intercept(head, caller.is_encrypted) {
                // A request for a nonce does nothing. A refusal is noted for its status.
                call.iter_mut().for_each(|call| call.is_noted = false);
                return Err(response);
            }
            standing.become_known();
        }
        let parameters =
            parse_json(&bytes).map_err(|text| error(StatusCode::BAD_REQUEST, &text))?;
        if let Some(call) = call {
            let shown = without_item_data(parameters.clone());
            let fits = shown.to_string().len() <= PARAMETERS_BYTES_MAX;
            call.entry.parameters = (fits && !shown.is_null()).then_some(shown);
        }
        Ok(self.carry_out(head, &parameters, caller, signed).await)
    }

    /// Does what is asked, as far as the access key may that signed it. Without one, everything may be done.
    async fn carry_out(
        &self,
        head: &Parts,
        body: &Value,
        caller: Caller,
        signed: Option<Signed>,
    ) -> HttpResponse {
        let mut action = action(&head.method, &head.uri, body);
        if let (Some(Signed { key, .. }), Ok(action)) = (&signed, &action)
            && let Some(refusal) =
                not_allowed(key, action).or_else(|| self.hides_keys(key, caller, action))
        {
            return refusal;
        }
        if let Ok(Action::Call(AdminCall::Rewind { caller: signer, .. })) = &mut action {
            let Origin { address, is_encrypted } = caller.into();
            *signer = signed.map(|Signed { access_key, .. }| BulkCaller {
                access_key,
                address,
                is_encrypted,
                require_s3_permissions: false,
            });
        }
        match action {
            Ok(Action::BlackHole(on)) => self.black_hole(on),
            Ok(Action::Call(call)) => respond(self.call(call).await),
            Ok(Action::Faults(call)) => match &self.faults {
                Some(faults) => respond(call.run(faults).await),
                None => unknown_route(),
            },
            Ok(Action::OpenApi) => {
                answer(StatusCode::OK, "application/json", meridian_admin::OPENAPI)
            }
            Ok(Action::Config) => match &self.config {
                Some(config) => json(StatusCode::OK, config),
                None => unknown_route(),
            },
            Err(Unroutable::NotFound) => unknown_route(),
            Err(Unroutable::Invalid(text)) => error(StatusCode::BAD_REQUEST, &text),
        }
    }

    /// The backend decides whether `/admin/fault` is allowed, and the registry applies it.
    async fn call(&self, call: AdminCall) -> Result<Value, AdminError> {
        let untimed = faults::untimed(&call);
        let response = self.backend.call(call).await?;
        if let Some(faults) = &self.faults {
            untimed.into_iter().for_each(|(kind, is_on)| faults.set_untimed(kind, is_on));
        }
        Ok(response)
    }

    fn black_hole(&self, on: bool) -> HttpResponse {
        let (switch, faults) = (self.switch.clone(), self.faults.clone());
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

/// The answer to a call with a wrong signature.
fn wrongly_signed(refused: Refused, call: &mut Option<Call>) -> HttpResponse {
    if let ApiError::ServiceUnavailable(why) = &refused.error {
        return error(StatusCode::SERVICE_UNAVAILABLE, why);
    }
    tracing::warn!(access_key = ?refused.access_key, "an admin call with an invalid signature was refused");
    if let Some(call) = call {
        call.entry.access_key_id = refused.access_key;
    }
    let text = refused.error.message().unwrap_or_default();
    // What follows is the canonical request, which only SDKs can compare.
    error(StatusCode::FORBIDDEN, text.lines().next().unwrap_or_default())
}

/// The call as the audit log has it. Those that are admitted and only read the state are not noted: routers and
/// dashboards make them several times a second.
fn noted(
    log: &AuditLog,
    id: &str,
    head: &Parts,
    caller: Caller,
    admitted: Result<Option<&str>, Denial>,
) -> Call {
    let address = caller.address.ip().to_canonical();
    let mut entry = Entry::new(Source::Admin, id, address, caller.is_encrypted);
    let path = head.uri.path();
    let short: String = path.chars().take(PATH_CHARACTERS_MAX).collect();
    entry.operation = Some(format!("{} {short}", head.method));
    entry.user = admitted.ok().flatten().map(str::to_owned);
    let shows_items = ["/admin/dump/", "/admin/entries/", "/admin/conflicts/", "/admin/hot-keys/"];
    let mut call = Call::begin(log, entry);
    call.is_noted = admitted.is_err()
        || head.method == Method::POST && path != NOTICES_PATH
        || shows_items.iter().any(|shown| path.starts_with(shown));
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
pub(crate) async fn read_json(body: Incoming) -> Result<Value, HttpResponse> {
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
        Err(refusal) => refused(&refusal),
    }
}

fn refused(refusal: &AdminError) -> HttpResponse {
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

impl Answer for AdminEdge {
    async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Caller,
        standing: &Standing,
    ) -> HttpResponse {
        let is_check = is_health_check(request.method(), request.headers());
        match request.uri().path() {
            "/health/live" if is_check => text(StatusCode::OK, "live"),
            "/health/ready" if is_check => self.health(self.backend.ready().await),
            "/health/region" if is_check => self.health(self.backend.region_ready().await),
            "/metrics" if matches!(*request.method(), Method::GET | Method::HEAD) => {
                answer(StatusCode::OK, MetricsPage::CONTENT_TYPE, self.metrics.render())
            }
            _ => self.act(request, caller, standing).await,
        }
    }

    fn panicked(&self) -> HttpResponse {
        error(StatusCode::INTERNAL_SERVER_ERROR, "the admin call panicked; see the log")
    }

    fn needs_tls(&self, text: &'static str) -> HttpResponse {
        error(StatusCode::BAD_REQUEST, text)
    }
}
