//! The environment's proxy variables, for every connection that leaves the cluster: to object stores, destinations and
//! AWS. See `docs/reference/aws.md`.
//!
//! Tested by `route.rs`.

use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use std::fmt;

/// Loopback hosts bypass the proxy, because the proxy would resolve them to its own machine.
const NEVER_PROXIED: &str = "localhost,127.0.0.1,::1,0.0.0.0";

#[derive(Clone)]
pub struct ProxyVariables {
    http: Option<String>,
    https: Option<String>,
    all: Option<String>,
    exemptions: String,
}

/// A proxy's URL may contain a password.
impl fmt::Debug for ProxyVariables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProxyVariables").finish_non_exhaustive()
    }
}

impl ProxyVariables {
    /// Lowercase names take precedence.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> ProxyVariables {
        let get = |name: &str| variable(name).or_else(|| variable(&name.to_ascii_uppercase()));
        ProxyVariables {
            http: get("http_proxy"),
            https: get("https_proxy"),
            all: get("all_proxy"),
            exemptions: get("no_proxy").unwrap_or_default(),
        }
    }

    /// The URL of the proxy for the scheme `http` or `https`.
    pub fn url(&self, scheme: &str) -> Option<&str> {
        if scheme == "https" { self.https.as_deref() } else { self.http.as_deref() }
    }

    /// The URL in `ALL_PROXY`. Object stores fall back to it, but AWS's SDKs and the destinations do not.
    pub fn fallback_url(&self) -> Option<&str> {
        self.all.as_deref()
    }

    /// Whether the target is reached without a proxy. The library's matcher supports domains, addresses and networks,
    /// but neither ports nor a `*` that matches addresses.
    pub fn exempts(&self, target: &Uri) -> bool {
        let default_port = if target.scheme_str() == Some("https") { 443 } else { 80 };
        let port = format!(":{}", target.port_u16().unwrap_or(default_port));
        let mut list = NEVER_PROXIED.to_owned();
        for entry in self.exemptions.split(',').map(str::trim) {
            if entry == "*" {
                return true;
            }
            let host = entry.strip_suffix(&port).unwrap_or(entry);
            list.extend([",", host.trim_matches(['*', '[', ']'])]);
        }
        Matcher::builder().all("http://proxy").no(list).build_lossy().intercept(target).is_none()
    }
}

/// The error for a variable that names no usable proxy. It does not quote the value.
pub fn invalid_proxy_error(scheme: &str) -> String {
    let name = scheme.to_ascii_uppercase();
    format!(
        "{name}_PROXY is not an http:// or https:// URL; correct it, or add the host to NO_PROXY"
    )
}
