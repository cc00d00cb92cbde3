//! The HTTP entry point of the console, which checks each request and signs browsers in and out.
//!
//! # Invariants
//!
//! - Nothing is served for a foreign `Host`.
//! - A POST request is handled only if it comes from the console's own origin and has the session's CSRF token.
//! - Without a session, only the sign-in page and the embedded files are served.
//!
//! Tested by `tests/console/test_console_access.py`.

mod guard;
mod response;
mod routes;

use crate::access::credentials::Credentials;
use crate::access::probes;
use crate::access::sessions::Session;
use crate::app::App;
use crate::pages::sign_in;
use crate::parameters::Parameters;
use crate::visit::PageRequest;
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use meridian_client::AccessKey;
use meridian_server::listener::{Caller, ConnectionAuth, HttpHandler, HttpResponse};
use meridian_server::responses::{read_body, text};
use response::{html, redirect};
use std::sync::Arc;
use std::time::Duration;
use subtle::ConstantTimeEq;

/// Largest form. An item of 400 KB grows by its JSON syntax and the form's encoding.
const FORM_BYTES_MAX: usize = 16 << 20;
const SIGN_IN_BYTES_MAX: usize = 16 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Site(pub Arc<App>);

impl HttpHandler for Site {
    async fn answer(
        &self,
        request: Request<Incoming>,
        _: Caller,
        connection_auth: &ConnectionAuth,
    ) -> HttpResponse {
        let mut response = Box::pin(self.handle(request, connection_auth)).await;
        guard::add_security_headers(response.headers_mut());
        response
    }

    fn panic_response(&self) -> HttpResponse {
        text(StatusCode::INTERNAL_SERVER_ERROR, "The request panicked. See the console's log.")
    }
}

impl Site {
    async fn handle(
        &self,
        request: Request<Incoming>,
        connection_auth: &ConnectionAuth,
    ) -> HttpResponse {
        let app = &*self.0;
        let (head, body) = request.into_parts();
        if !guard::is_own_host(&head.headers, app.address.ip(), &app.options.hosts) {
            let message =
                "This host name is not allowed. To allow it, start the console with --host.";
            return text(StatusCode::MISDIRECTED_REQUEST, message);
        }
        let is_post = head.method == Method::POST;
        if guard::is_embedded(&head.headers)
            || (is_post && !guard::is_same_origin(&head.headers, self.scheme(&head)))
        {
            return text(StatusCode::FORBIDDEN, "Requests from other origins are refused.");
        }
        if !is_post && head.method != Method::GET {
            return text(StatusCode::METHOD_NOT_ALLOWED, "Only GET and POST are supported.");
        }
        if let Some(asset) = response::asset(head.uri.path()) {
            return asset;
        }
        let cookie = guard::cookie(&head.headers, &self.cookie_name());
        let session = app.sessions.find(cookie, &app.monitor.cluster()).await;
        if session.is_some() {
            connection_auth.mark_authenticated();
        }
        if is_post { self.post(&head, body, session).await } else { self.get(&head, session).await }
    }

    async fn get(&self, head: &Parts, session: Option<Arc<Session>>) -> HttpResponse {
        let query = Parameters::parse(head.uri.query().unwrap_or_default().as_bytes());
        if let Some(token) = query.get("token") {
            return match (self.0.sessions.redeem_token(token), session) {
                (Some(owner), _) => self.set_cookie_and_redirect(head, &owner.id),
                (None, Some(_)) => redirect("/"),
                (None, None) => {
                    self.sign_in_page(Some("This token is invalid or has already been used."))
                }
            };
        }
        match session {
            Some(session) if head.uri.path() != "/sign-in" => {
                routes::get(&PageRequest::begin(&self.0, session, head.uri.path(), query).await)
                    .await
            }
            _ => self.sign_in_page(None),
        }
    }

    async fn post(
        &self,
        head: &Parts,
        body: Incoming,
        session: Option<Arc<Session>>,
    ) -> HttpResponse {
        let path = head.uri.path();
        let session = session.filter(|_| path != "/sign-in");
        let (expected, bytes_max) = match &session {
            Some(session) => (session.csrf_token.as_str(), FORM_BYTES_MAX),
            None if path == "/sign-in" => (self.0.sessions.sign_in_token(), SIGN_IN_BYTES_MAX),
            None => {
                return self
                    .sign_in_page(Some("Nothing was changed, because you are not signed in."));
            }
        };
        let Ok(bytes) = read_body(body, bytes_max, FORM_TIMEOUT, |_| Ok(())).await else {
            return text(
                StatusCode::PAYLOAD_TOO_LARGE,
                "The form is too large, or its upload timed out.",
            );
        };
        let form = Parameters::parse(&bytes);
        if !bool::from(form.text("csrf").as_bytes().ct_eq(expected.as_bytes())) {
            return text(
                StatusCode::FORBIDDEN,
                "Nothing was changed, because the form has expired. Reload its page.",
            );
        }
        match session {
            None => self.sign_in(head, &form).await,
            Some(session) if path == "/sign-out" => {
                self.0.sessions.close(&session);
                self.set_cookie_and_redirect(head, "")
            }
            Some(session) => {
                routes::post(&PageRequest::begin(&self.0, session, path, form).await).await
            }
        }
    }

    async fn sign_in(&self, head: &Parts, form: &Parameters) -> HttpResponse {
        // A cluster that accepts unsigned requests cannot tell a real access key from an invented one.
        if self.0.address.ip().is_loopback()
            && self.0.options.public_host().is_some()
            && let Err(error) = probes::all_require_keys(&self.0.monitor.cluster()).await
        {
            return self.sign_in_page(Some(&format!(
                "Open the single-use URL that the console printed when it started. You can sign in with an \
                 access key only if the cluster requires access keys: {error}."
            )));
        }
        let field = |name| form.text(name).trim().to_owned();
        let token = Some(field("session_token")).filter(|token| !token.is_empty());
        let key = AccessKey { id: field("key_id"), secret: field("secret"), token };
        // Other characters could not be sent in a header.
        let is_printable = key
            .token
            .iter()
            .chain([&key.id])
            .flat_map(|text| text.chars())
            .all(|c| c.is_ascii_graphic());
        let credentials = Credentials::of_key(key);
        let is_authentic = match is_printable {
            true => probes::is_authentic(&credentials, &self.0.monitor.cluster()).await,
            false => Some(false),
        };
        match is_authentic {
            Some(true) => {
                self.set_cookie_and_redirect(head, &self.0.sessions.open(Arc::new(credentials)).id)
            }
            Some(false) => self.sign_in_page(Some("The cluster does not accept this access key.")),
            None => self
                .sign_in_page(Some("Cannot verify the access key, because no node is responding.")),
        }
    }

    fn sign_in_page(&self, error: Option<&str>) -> HttpResponse {
        let page = sign_in::page(
            self.0.sessions.sign_in_token(),
            self.0.address.ip().is_loopback(),
            error,
        );
        html(StatusCode::FORBIDDEN, page.into_string())
    }

    /// The scheme that the browser uses.
    fn scheme(&self, head: &Parts) -> &'static str {
        let is_proxied = guard::is_behind_tls_proxy(&head.headers, &self.0.options.hosts);
        if is_proxied { "https" } else { self.0.scheme() }
    }

    /// Browsers share the cookies of a host among its ports.
    fn cookie_name(&self) -> String {
        let prefix = if self.0.options.tls.is_some() { "__Host-" } else { "" };
        format!("{prefix}meridian-console-{}", self.0.address.port())
    }

    /// Sets the session cookie and redirects to the overview.
    fn set_cookie_and_redirect(&self, head: &Parts, session_id: &str) -> HttpResponse {
        let secure = if self.scheme(head) == "https" { "; Secure" } else { "" };
        let cookie = format!(
            "{}={session_id}; Path=/; HttpOnly; SameSite=Strict{secure}",
            self.cookie_name()
        );
        let mut response = redirect("/");
        response
            .headers_mut()
            .extend(HeaderValue::from_str(&cookie).map(|value| (header::SET_COOKIE, value)));
        response
    }
}
