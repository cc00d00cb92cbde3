//! Addresses of hosts.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;

/// An IP address or a DNS name in its canonical spelling, without a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address(String);

impl Address {
    pub const ALLOWED: &str = "an IP address or a DNS name, without a port";

    pub fn parse(text: &str) -> Option<Address> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return (!ip.is_unspecified() && !ip.is_multicast()).then(|| Address(ip.to_string()));
        }
        let name = text.strip_suffix('.').unwrap_or(text);
        // This also rejects a mistyped IPv4 address, whose last label is a number.
        rustls::pki_types::DnsName::try_from(name).ok()?;
        Some(Address(name.to_ascii_lowercase()))
    }

    pub fn ip(&self) -> Option<IpAddr> {
        self.0.parse().ok()
    }

    pub fn is_loopback(&self) -> bool {
        self.0 == "localhost" || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    pub fn with_port(&self, port: u16) -> String {
        if self.0.contains(':') { format!("[{self}]:{port}") } else { format!("{self}:{port}") }
    }

    /// The host's name in the inventory and under `hosts/`. Ansible's host patterns split at colons.
    pub fn host_name(&self) -> String {
        self.0.replace(':', "-")
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How Ansible reaches a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ssh {
    pub user: Option<String>,
    pub host: Address,
    pub port: Option<u16>,
}

impl Ssh {
    pub const ALLOWED: &str = "`host`, `user@host` or `user@host:port`";

    pub fn parse(text: &str) -> Option<Ssh> {
        let (user, rest) = text.rsplit_once('@').map_or((None, text), |(u, rest)| (Some(u), rest));
        let is_name = |user: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
            !user.is_empty() && !user.starts_with('-') && user.chars().all(is_allowed)
        };
        if !user.is_none_or(is_name) {
            return None;
        }
        let user = user.map(str::to_owned);
        if let Some(host) = Address::parse(rest) {
            return Some(Ssh { user, host, port: None });
        }
        let (host, port) = rest.rsplit_once(':')?;
        let port = port.parse().ok().filter(|port| *port > 0)?;
        Some(Ssh { user, host: Address::parse(host)?, port: Some(port) })
    }
}
