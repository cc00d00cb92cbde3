//! The certificate of this process and the authorities that it trusts.
//!
//! # Invariants
//!
//! - An invalid file changes nothing.
//! - The certificate that matches the key is presented first in the chain, regardless of its
//!   position in the file.

use super::files;
use super::holder::{ClusterName, Holder, Part, Role};
use super::validity::{Validity, day};
use super::verify::{Purpose, provider, verify};
use rustls::client::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ServerConfig, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{Error, InconsistentKeys, RootCertStore};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::SystemTime;

/// The only protocol that clients are offered. Over HTTP/2, a timeout keeps the connection, so some SDKs would stay on
/// a dead router for minutes.
const ALPN_PROTOCOL: &[u8] = b"http/1.1";

/// The paths of a certificate, its key and the trusted authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The trusted authorities. They are required between nodes, and to verify client certificates.
    pub authority: Option<PathBuf>,
}

/// One of the [`TlsFiles`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFile {
    Certificate,
    Key,
    Authority,
}

/// An error in one of the [`TlsFiles`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct FileProblem {
    pub file: TlsFile,
    /// Names the file, and says what to do.
    pub text: String,
}

/// The TLS settings of a listener or a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encryption {
    pub tls: Tls,
    /// If false, the peer may connect without TLS.
    pub is_required: bool,
}

/// The certificate of this process and the authorities that it trusts. Clones share the state, so a renewal affects all
/// of them.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    loaded: RwLock<Arc<Loaded>>,
    /// Whether [`Tls::between_nodes`] has accepted the certificate.
    is_for_nodes: AtomicBool,
}

struct Loaded {
    files: TlsFiles,
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
    validity: Validity,
    holder: Option<Holder>,
    https: Arc<ServerConfig>,
    /// `None` if there are no authorities.
    between_nodes: Option<BetweenNodes>,
}

struct BetweenNodes {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Tls {
    /// Reads the files, and checks that they match each other and are currently valid.
    pub fn read(files: TlsFiles) -> Result<Tls, FileProblem> {
        let loaded = RwLock::new(Arc::new(load(files)?));
        Ok(Tls(Arc::new(Shared { loaded, is_for_nodes: AtomicBool::new(false) })))
    }

    fn loaded(&self) -> Arc<Loaded> {
        self.0.loaded.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn store(&self, new: Arc<Loaded>) {
        *self.0.loaded.write().unwrap_or_else(PoisonError::into_inner) = new;
    }

    /// Reloads the files for new connections, and returns whether they changed. A certificate that is used between
    /// nodes must still be valid for that purpose, and must name the same holder.
    pub fn renew(&self) -> Result<bool, FileProblem> {
        let old = self.loaded();
        let new = load(self.files())?;
        if *old == new {
            return Ok(false);
        }
        if self.0.is_for_nodes.load(Relaxed) {
            let holder = new.between_nodes()?;
            if let Some(current) = old.holder.as_ref().filter(|current| **current != holder) {
                let file = new.files.certificate.display();
                let text =
                    format!("{file} is for {holder}, but the current certificate is for {current}");
                return Err(FileProblem { file: TlsFile::Certificate, text });
            }
        }
        self.store(Arc::new(new));
        Ok(true)
    }

    /// Replaces the state of this value and its clones with that of `other`.
    pub fn replace(&self, other: &Tls) {
        self.store(other.loaded());
    }

    pub fn files(&self) -> TlsFiles {
        self.loaded().files.clone()
    }

    /// The holder that the certificate names, if any.
    pub fn holder(&self) -> Option<Holder> {
        self.loaded().holder.clone()
    }

    /// The certificate's validity period.
    pub fn validity(&self) -> Validity {
        self.loaded().validity
    }

    /// Checks that nodes and routers will accept the certificate, and returns its holder. Every later renewal repeats
    /// the check.
    pub fn between_nodes(&self) -> Result<Holder, FileProblem> {
        let holder = self.loaded().between_nodes()?;
        self.0.is_for_nodes.store(true, Relaxed);
        Ok(holder)
    }

    /// The role of a peer's certificate, if that certificate belongs to the same cluster as the local one.
    pub fn role_of(&self, other: &Holder) -> Option<Role> {
        let loaded = self.loaded();
        let is_same_cluster =
            loaded.holder.as_ref().is_some_and(|local| local.cluster == other.cluster);
        match other.part {
            Part::Role(role) if is_same_cluster => Some(role),
            Part::Role(_) | Part::Node(_) => None,
        }
    }

    /// The server configuration for clients.
    pub fn https(&self) -> Arc<ServerConfig> {
        self.loaded().https.clone()
    }

    /// The server configuration for nodes, which must present a certificate. `None` if there are no authorities.
    pub fn node_server_config(&self) -> Option<Arc<ServerConfig>> {
        Some(self.loaded().between_nodes.as_ref()?.server.clone())
    }

    /// The client configuration for the nodes of this cluster. `None` if there are no authorities, or the certificate
    /// names no holder.
    pub fn node_client_config(&self) -> Option<(Arc<ClientConfig>, ClusterName)> {
        let loaded = self.loaded();
        let cluster = loaded.holder.as_ref()?.cluster.clone();
        Some((loaded.between_nodes.as_ref()?.client.clone(), cluster))
    }
}

impl Loaded {
    fn between_nodes(&self) -> Result<Holder, FileProblem> {
        let file = self.files.certificate.display();
        let certificate_problem = |text: String| FileProblem { file: TlsFile::Certificate, text };
        let Some(authority) = &self.files.authority else {
            let text = "is required to authenticate the nodes of the cluster".to_owned();
            return Err(FileProblem { file: TlsFile::Authority, text });
        };
        for (purpose, usage) in [(Purpose::Server, "serverAuth"), (Purpose::Client, "clientAuth")] {
            verify(&self.chain, &self.authorities, purpose).map_err(|error| match error {
                // The signature is invalid if a different authority has the same name.
                webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
                    certificate_problem(format!(
                        "{file} is not signed by any authority in {}; add the one that signed it",
                        authority.display()
                    ))
                }
                webpki::Error::RequiredEkuNotFoundContext(_) => certificate_problem(format!(
                    "{file} cannot be used between nodes: its extended key usage lacks {usage}"
                )),
                other => {
                    certificate_problem(format!("{file} will be rejected by other nodes: {other}"))
                }
            })?;
        }
        self.holder.clone().ok_or_else(|| {
            certificate_problem(format!(
                "{file} does not identify its holder; it needs the DNS names node-ID.CLUSTER.meridian.internal \
                 and nodes.CLUSTER.meridian.internal, or router.CLUSTER.meridian.internal, which `meridian cert` adds"
            ))
        })
    }
}

impl PartialEq for Loaded {
    fn eq(&self, other: &Self) -> bool {
        // The key is not compared, because the certificate determines it.
        self.files == other.files
            && self.chain == other.chain
            && self.authorities == other.authorities
    }
}

impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        self.loaded() == other.loaded()
    }
}

impl Eq for Tls {}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files().fmt(f)
    }
}

fn load(files: TlsFiles) -> Result<Loaded, FileProblem> {
    let problem = |file: TlsFile, path: &Path, text: String| FileProblem {
        file,
        text: format!("{} {text}", path.display()),
    };
    let chain = files::certificates(&files.certificate)
        .map_err(|text| problem(TlsFile::Certificate, &files.certificate, text))?;
    let key = files::key(&files.key).map_err(|text| problem(TlsFile::Key, &files.key, text))?;
    let certified = certified_key(chain, key).map_err(|error| {
        let text = match error {
            Error::InconsistentKeys(_) => {
                format!("is not the key of the certificate in {}", files.certificate.display())
            }
            other => format!("cannot be used: {other}"),
        };
        problem(TlsFile::Key, &files.key, text)
    })?;
    let chain = certified.cert.clone();
    let validity = chain.first().and_then(|certificate| Validity::of(certificate));
    let validity =
        validity.expect("`files::certificates` rejects a certificate without a validity period");
    check_validity(validity, SystemTime::now())
        .map_err(|text| problem(TlsFile::Certificate, &files.certificate, text))?;
    let authorities = match &files.authority {
        None => Vec::new(),
        Some(file) => {
            files::certificates(file).map_err(|text| problem(TlsFile::Authority, file, text))?
        }
    };
    let resolver = Arc::new(SingleCertAndKey::from(certified));
    let (https, between_nodes) = build_configs(&resolver, &authorities).map_err(|error| {
        let path = files.authority.as_ref().unwrap_or(&files.certificate);
        problem(TlsFile::Authority, path, format!("cannot be used: {error}"))
    })?;
    let holder = chain.first().and_then(Holder::of);
    Ok(Loaded { files, chain, authorities, validity, holder, https, between_nodes })
}

/// Moves the certificate that matches the key to the front of the chain.
fn certified_key(
    mut chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, Error> {
    let key = provider().key_provider.load_private_key(key)?;
    let matches_key = |certificate: &CertificateDer<'static>| {
        let candidate = CertifiedKey::new(vec![certificate.clone()], key.clone());
        matches!(
            candidate.keys_match(),
            Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown))
        )
    };
    let index = chain.iter().position(matches_key);
    let index = index.ok_or(Error::InconsistentKeys(InconsistentKeys::KeyMismatch))?;
    chain[..=index].rotate_right(1);
    Ok(CertifiedKey::new(chain, key))
}

fn check_validity(validity: Validity, now: SystemTime) -> Result<(), String> {
    if validity.end <= now {
        return Err(format!(
            "expired on {}; issue a new one, with `meridian cert` or your own authority",
            day(validity.end)
        ));
    }
    if validity.begin > now {
        return Err(format!(
            "is not valid before {}, and the local time is {}; compare the clocks",
            humantime::format_rfc3339_seconds(validity.begin),
            humantime::format_rfc3339_seconds(now)
        ));
    }
    Ok(())
}

type Configs = (Arc<ServerConfig>, Option<BetweenNodes>);

fn build_configs(
    resolver: &Arc<SingleCertAndKey>,
    authorities: &[CertificateDer<'static>],
) -> Result<Configs, Box<dyn std::error::Error>> {
    let provider = Arc::new(provider());
    let server_config = |verifier| -> Result<ServerConfig, Error> {
        let builder = ServerConfig::builder_with_provider(provider.clone());
        let builder = builder.with_safe_default_protocol_versions()?;
        Ok(builder.with_client_cert_verifier(verifier).with_cert_resolver(resolver.clone()))
    };
    let alpn = || vec![ALPN_PROTOCOL.to_vec()];
    if authorities.is_empty() {
        let mut https = server_config(WebPkiClientVerifier::no_client_auth())?;
        https.alpn_protocols = alpn();
        return Ok((Arc::new(https), None));
    }
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    let roots = Arc::new(roots);
    let client_verifier =
        || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let mut https = server_config(client_verifier().allow_unauthenticated().build()?)?;
    https.alpn_protocols = alpn();
    let server = Arc::new(server_config(client_verifier().build()?)?);
    let client = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots.clone())
        .with_client_cert_resolver(resolver.clone());
    Ok((Arc::new(https), Some(BetweenNodes { server, client: Arc::new(client) })))
}
