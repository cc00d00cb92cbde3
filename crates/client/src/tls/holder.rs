//! The holder of a certificate: a node of a cluster, or a role in it.
//!
//! The holder is encoded in one of the certificate's DNS names, so that any authority can issue it:
//! `node-4.CLUSTER.meridian.internal` or `router.CLUSTER.meridian.internal`. No public authority
//! issues names under `internal`. Each node has the name `nodes.CLUSTER.meridian.internal` as well,
//! which clients use if they do not know its id.
//!
//! Tested below.

use rustls::pki_types::{CertificateDer, ServerName};
use std::fmt;
use std::str::FromStr;

/// The suffix of the DNS names that identify a holder.
const DOMAIN: &str = ".meridian.internal";
/// The longest label of a DNS name.
const LABEL_BYTES_MAX: usize = 63;

/// The name of a cluster in certificates: lower-case letters, digits and dashes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterName(String);

impl FromStr for ClusterName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_valid_characters =
            text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        let has_no_outer_dash = !text.starts_with('-') && !text.ends_with('-');
        if has_valid_characters && has_no_outer_dash && (1..=LABEL_BYTES_MAX).contains(&text.len())
        {
            return Ok(ClusterName(text.to_owned()));
        }
        Err("a cluster name consists of up to 63 lower-case letters, digits and dashes".to_owned())
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl ClusterName {
    /// The DNS name that each node of the cluster has.
    pub fn of_nodes(&self) -> String {
        format!("nodes.{self}{DOMAIN}")
    }

    /// The name that a client expects of any node of the cluster.
    pub fn server_name(&self) -> ServerName<'static> {
        ServerName::try_from(self.of_nodes()).expect("a cluster's name is part of a DNS name")
    }
}

/// The role of a holder that is not a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Nodes trust the client address that it forwards.
    Router,
    /// May make admin calls without the cluster secret.
    Admin,
}

impl Role {
    /// The name in certificates and flags.
    pub fn name(self) -> &'static str {
        match self {
            Role::Router => "router",
            Role::Admin => "admin",
        }
    }
}

/// A holder's function in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Node(u64),
    Role(Role),
}

/// The subject of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    pub cluster: ClusterName,
    pub part: Part,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            Part::Node(node) => write!(f, "node {node} of cluster {}", self.cluster),
            Part::Role(role) => write!(f, "the role {} of cluster {}", role.name(), self.cluster),
        }
    }
}

impl Holder {
    /// The DNS names that identify this holder.
    pub fn dns_names(&self) -> Vec<String> {
        let cluster = &self.cluster;
        match self.part {
            Part::Node(node) => vec![format!("node-{node}.{cluster}{DOMAIN}"), cluster.of_nodes()],
            Part::Role(role) => vec![format!("{}.{cluster}{DOMAIN}", role.name())],
        }
    }

    fn from_dns_name(name: &str) -> Option<Holder> {
        let name = name.to_ascii_lowercase();
        let (part, cluster) = name.strip_suffix(DOMAIN)?.split_once('.')?;
        let part = match part {
            "router" => Part::Role(Role::Router),
            "admin" => Part::Role(Role::Admin),
            node => Part::Node(node.strip_prefix("node-")?.parse().ok()?),
        };
        Some(Holder { cluster: cluster.parse().ok()?, part })
    }

    /// The holder of a certificate, or `None` if the certificate names no holder or several. The certificate is not
    /// verified.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Holder> {
        let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
        let mut holders = certificate.valid_dns_names().filter_map(Holder::from_dns_name);
        let first = holders.next()?;
        holders.all(|other| other == first).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_says_who_it_is_for() {
        let cluster: ClusterName = "prod-2".parse().unwrap();
        for part in [Part::Node(u64::MAX), Part::Role(Role::Router), Part::Role(Role::Admin)] {
            let holder = Holder { cluster: cluster.clone(), part };
            assert_eq!(Holder::from_dns_name(&holder.dns_names()[0]), Some(holder));
        }
        for other in [
            "nodes.prod.meridian.internal",
            "node-x.prod.meridian.internal",
            "node-1.a.b.meridian.internal",
            "*.prod.meridian.internal",
            "node-1.prod.example",
            "meridian.internal",
        ] {
            assert_eq!(Holder::from_dns_name(other), None, "{other}");
        }
        assert!(Holder::from_dns_name("NODE-1.Prod.Meridian.Internal").is_some());
    }

    #[test]
    fn a_cluster_has_a_name_that_dns_allows() {
        assert_eq!(cluster_error("Prod"), cluster_error(""));
        assert_eq!(cluster_error("a.b"), cluster_error("-a"));
        assert!(ClusterName::from_str(&"a".repeat(63)).unwrap().server_name().to_str().len() > 63);
        assert!(ClusterName::from_str(&"a".repeat(64)).is_err());
    }

    fn cluster_error(name: &str) -> String {
        ClusterName::from_str(name).unwrap_err()
    }
}
