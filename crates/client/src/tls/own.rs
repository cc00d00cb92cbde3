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

/// What is offered to clients, the preferred one first.
const HTTP: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Where certificate, key and authorities are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Whom to trust; needed between nodes, and for certificates of clients.
    pub authority: Option<PathBuf>,
}

/// One of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsFile {
    Certificate,
    Key,
    Authority,
}

/// What is wrong with a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct FileProblem {
    pub file: TlsFile,
    /// Names the file, and says what to do.
    pub text: String,
}

/// How a listener, or whoever dials, uses TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encryption {
    pub tls: Tls,
    /// Without it the other side may do without.
    pub is_required: bool,
}

/// The certificate of this process and whom it trusts. Clones share it, so that all of them follow a renewal.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    loaded: RwLock<Arc<Loaded>>,
    /// Whether [`Tls::between_nodes`] found the certificate good.
    is_for_nodes: AtomicBool,
}

struct Loaded {
    files: TlsFiles,
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
    validity: Validity,
    holder: Option<Holder>,
    https: Arc<ServerConfig>,
    /// None without authorities.
    between_nodes: Option<BetweenNodes>,
}

struct BetweenNodes {
    accepting: Arc<ServerConfig>,
    dialling: Arc<ClientConfig>,
}

impl Tls {
    /// Reads the files and checks that they fit each other and are valid now.
    pub fn read(files: TlsFiles) -> Result<Tls, FileProblem> {
        let loaded = RwLock::new(Arc::new(load(files)?));
        Ok(Tls(Arc::new(Shared { loaded, is_for_nodes: AtomicBool::new(false) })))
    }

    fn loaded(&self) -> Arc<Loaded> {
        self.0.loaded.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn take(&self, new: Arc<Loaded>) {
        *self.0.loaded.write().unwrap_or_else(PoisonError::into_inner) = new;
    }

    /// Reads the same files again. New connections use what is new; says whether anything is. What is shown to nodes
    /// has to be good for them again, and for the same holder.
    pub fn renew(&self) -> Result<bool, FileProblem> {
        let (old, new) = (self.loaded(), load(self.files())?);
        if *old == new {
            return Ok(false);
        }
        if self.0.is_for_nodes.load(Relaxed) {
            let holder = new.between_nodes()?;
            if let Some(known) = old.holder.as_ref().filter(|known| **known != holder) {
                let file = new.files.certificate.display();
                let text =
                    format!("{file} is for {holder}, but the current certificate is for {known}");
                return Err(FileProblem { file: TlsFile::Certificate, text });
            }
        }
        self.take(Arc::new(new));
        Ok(true)
    }

    /// Takes over what `other` has, in all clones.
    pub fn replace(&self, other: &Tls) {
        self.take(other.loaded());
    }

    pub fn files(&self) -> TlsFiles {
        self.loaded().files.clone()
    }

    /// Who the certificate is for, where it says so.
    pub fn holder(&self) -> Option<Holder> {
        self.loaded().holder.clone()
    }

    /// From when to when the certificate is valid.
    pub fn validity(&self) -> Validity {
        self.loaded().validity
    }

    /// Checks what nodes and routers will check of each other, from now on at each renewal too, and gives the name in
    /// the certificate.
    pub fn between_nodes(&self) -> Result<Holder, FileProblem> {
        let holder = self.loaded().between_nodes()?;
        self.0.is_for_nodes.store(true, Relaxed);
        Ok(holder)
    }

    /// The role of somebody who showed a certificate, in the cluster of the own one.
    pub fn role_of(&self, other: &Holder) -> Option<Role> {
        let loaded = self.loaded();
        let is_ours = loaded.holder.as_ref().is_some_and(|own| own.cluster == other.cluster);
        match other.part {
            Part::Role(role) if is_ours => Some(role),
            Part::Role(_) | Part::Node(_) => None,
        }
    }

    /// How clients are served.
    pub fn https(&self) -> Arc<ServerConfig> {
        self.loaded().https.clone()
    }

    /// How nodes are served, which must show a certificate; none without authorities.
    pub fn accepting_nodes(&self) -> Option<Arc<ServerConfig>> {
        Some(self.loaded().between_nodes.as_ref()?.accepting.clone())
    }

    /// How nodes of the own cluster are connected to; none without authorities and a name.
    pub fn dialling_nodes(&self) -> Option<(Arc<ClientConfig>, ClusterName)> {
        let loaded = self.loaded();
        let cluster = loaded.holder.as_ref()?.cluster.clone();
        Some((loaded.between_nodes.as_ref()?.dialling.clone(), cluster))
    }
}

impl Loaded {
    fn between_nodes(&self) -> Result<Holder, FileProblem> {
        let file = self.files.certificate.display();
        let wrong = |text: String| FileProblem { file: TlsFile::Certificate, text };
        let Some(authority) = &self.files.authority else {
            let text = "is required to authenticate the nodes of the cluster".to_owned();
            return Err(FileProblem { file: TlsFile::Authority, text });
        };
        for (purpose, usage) in [(Purpose::Server, "serverAuth"), (Purpose::Client, "clientAuth")] {
            verify(&self.chain, &self.authorities, purpose).map_err(|error| match error {
                // The latter where the other authority has the same name.
                webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
                    wrong(format!(
                        "{file} is not signed by any authority in {}; add the one that signed it",
                        authority.display()
                    ))
                }
                webpki::Error::RequiredEkuNotFoundContext(_) => wrong(format!(
                    "{file} cannot be used between nodes: its extended key usage lacks {usage}"
                )),
                other => wrong(format!("{file} will be rejected by other nodes: {other}")),
            })?;
        }
        self.holder.clone().ok_or_else(|| {
            wrong(format!(
                "{file} does not identify its holder; it needs the DNS names node-ID.CLUSTER.meridian.internal \
                 and nodes.CLUSTER.meridian.internal, or router.CLUSTER.meridian.internal, which `meridian cert` adds"
            ))
        })
    }
}

impl PartialEq for Loaded {
    fn eq(&self, other: &Self) -> bool {
        // The key fits the certificate.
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
    let certified = certified(chain, key).map_err(|error| {
        let text = match error {
            Error::InconsistentKeys(_) => {
                format!("is not the key of the certificate in {}", files.certificate.display())
            }
            other => format!("cannot be used: {other}"),
        };
        problem(TlsFile::Key, &files.key, text)
    })?;
    let chain = certified.cert.clone();
    let validity = chain.first().and_then(|one| Validity::of(one));
    let validity = validity.expect("the reader of the file left out what has no validity");
    valid_now(validity, SystemTime::now())
        .map_err(|text| problem(TlsFile::Certificate, &files.certificate, text))?;
    let authorities = match &files.authority {
        None => Vec::new(),
        Some(file) => {
            files::certificates(file).map_err(|text| problem(TlsFile::Authority, file, text))?
        }
    };
    let own = Arc::new(SingleCertAndKey::from(certified));
    let (https, between_nodes) = configured(&own, &authorities).map_err(|error| {
        let path = files.authority.as_ref().unwrap_or(&files.certificate);
        problem(TlsFile::Authority, path, format!("cannot be used: {error}"))
    })?;
    let holder = chain.first().and_then(Holder::of);
    Ok(Loaded { files, chain, authorities, validity, holder, https, between_nodes })
}

/// Puts the certificate of the key first.
fn certified(
    mut chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, Error> {
    let key = provider().key_provider.load_private_key(key)?;
    let fits = |one: &CertificateDer<'static>| {
        let alone = CertifiedKey::new(vec![one.clone()], key.clone());
        matches!(
            alone.keys_match(),
            Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown))
        )
    };
    let at = chain.iter().position(fits);
    let at = at.ok_or(Error::InconsistentKeys(InconsistentKeys::KeyMismatch))?;
    chain[..=at].rotate_right(1);
    Ok(CertifiedKey::new(chain, key))
}

fn valid_now(validity: Validity, now: SystemTime) -> Result<(), String> {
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

type Configured = (Arc<ServerConfig>, Option<BetweenNodes>);

fn configured(
    own: &Arc<SingleCertAndKey>,
    authorities: &[CertificateDer<'static>],
) -> Result<Configured, Box<dyn std::error::Error>> {
    let provider = Arc::new(provider());
    let serving = |verifier| -> Result<ServerConfig, Error> {
        let builder = ServerConfig::builder_with_provider(provider.clone());
        let builder = builder.with_safe_default_protocol_versions()?;
        Ok(builder.with_client_cert_verifier(verifier).with_cert_resolver(own.clone()))
    };
    let alpn = || HTTP.map(<[u8]>::to_vec).to_vec();
    if authorities.is_empty() {
        let mut https = serving(WebPkiClientVerifier::no_client_auth())?;
        https.alpn_protocols = alpn();
        return Ok((Arc::new(https), None));
    }
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    let roots = Arc::new(roots);
    let of_clients =
        || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let mut https = serving(of_clients().allow_unauthenticated().build()?)?;
    https.alpn_protocols = alpn();
    let accepting = Arc::new(serving(of_clients().build()?)?);
    let dialling = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots.clone())
        .with_client_cert_resolver(own.clone());
    Ok((Arc::new(https), Some(BetweenNodes { accepting, dialling: Arc::new(dialling) })))
}
