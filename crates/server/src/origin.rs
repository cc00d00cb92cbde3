//! The origin of a request: the client itself, even if a router forwarded the request.
//!
//! # Invariants
//!
//! - A claimed origin is trusted only from a caller whose certificate has the router role in this
//!   cluster. The claim is removed from all other requests.
//! - `Host` and all other headers that a client may have signed are left unchanged.
//!
//! Tested below and by `tls_tests.rs` of `meridian-router`.

use crate::listener::Caller;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use meridian_client::tls::Role;
use std::net::IpAddr;

static ADDRESS: HeaderName = HeaderName::from_static("x-meridian-client-address");
static IS_ENCRYPTED: HeaderName = HeaderName::from_static("x-meridian-client-tls");

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    pub address: IpAddr,
    /// Whether the client's connection to the cluster was encrypted.
    pub is_encrypted: bool,
}

impl From<Caller> for Origin {
    fn from(caller: Caller) -> Origin {
        Origin { address: caller.address.ip().to_canonical(), is_encrypted: caller.is_encrypted }
    }
}

impl Origin {
    /// Determines the origin of a request, and removes the headers that claim one.
    pub fn resolve<B>(request: &mut Request<B>, caller: Caller) -> Origin {
        let headers = request.headers_mut();
        let named = (headers.remove(&ADDRESS), headers.remove(&IS_ENCRYPTED));
        let is_router = caller.role == Some(Role::Router);
        let origin = match named {
            (Some(address), Some(encrypted)) if is_router => read(&address, &encrypted),
            _ => None,
        };
        origin.unwrap_or_else(|| caller.into())
    }

    /// Sets the headers that report this origin to a node, replacing any that the client sent.
    pub fn announce(self, headers: &mut HeaderMap) {
        let address = HeaderValue::from_str(&self.address.to_string());
        headers.insert(ADDRESS.clone(), address.expect("an IP address is ASCII"));
        let encrypted = if self.is_encrypted { "true" } else { "false" };
        headers.insert(IS_ENCRYPTED.clone(), HeaderValue::from_static(encrypted));
    }
}

fn read(address: &HeaderValue, encrypted: &HeaderValue) -> Option<Origin> {
    let address = address.to_str().ok()?.parse().ok()?;
    Some(Origin { address, is_encrypted: encrypted.to_str().ok()?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_router_is_believed() {
        let client = Origin { address: "192.0.2.7".parse().unwrap(), is_encrypted: true };
        let from = |role: Option<Role>| {
            let address = "[::ffff:10.0.0.9]:4000".parse().unwrap();
            let caller = Caller { address, is_encrypted: false, role };
            let mut request = Request::new(());
            request.headers_mut().insert("host", HeaderValue::from_static("db"));
            client.announce(request.headers_mut());
            let origin = Origin::resolve(&mut request, caller);
            assert_eq!(request.headers().len(), 1, "only the host is left");
            origin
        };
        assert_eq!(from(Some(Role::Router)), client);
        let itself = Origin { address: "10.0.0.9".parse().unwrap(), is_encrypted: false };
        assert_eq!(from(Some(Role::Admin)), itself);
        assert_eq!(from(None), itself);
    }
}
