//! The authorities that the tools trust for `https://` addresses, and the tools' own client
//! identity.
//!
//! # Invariants
//!
//! - The authorities come from one file (`--ca`, or else `AWS_CA_BUNDLE` as in AWS's tools), or
//!   from the system store if no file is given. Only [`Trust::of_system_and_process`] and
//!   [`Trust::install_for_load_balancer`] combine them.
//!
//! Tested by `tests.rs`.

use super::failure::explain;
use super::files;
use super::own::Tls;
use super::stream::{MaybeTls, connect};
use super::verify::provider;
use rustls::RootCertStore;
use rustls::client::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncRead, AsyncWrite};

/// The environment variable in which AWS's tools expect a CA file.
const BUNDLE_VARIABLE: &str = "AWS_CA_BUNDLE";

/// The TLS settings of a client: the trusted authorities and the client certificate.
#[derive(Debug, Clone)]
pub struct Trust {
    config: Arc<ClientConfig>,
    /// The name that a server's certificate must have, or `None` for the host that the client connects to.
    name: Option<ServerName<'static>>,
    /// The CA file, if there is one.
    authority: Option<PathBuf>,
}

/// The default of the process, which the command line sets.
static PROCESS_DEFAULT: OnceLock<Trust> = OnceLock::new();
/// The `host:port` of the load balancer that the command line names, and the default for it.
static LOAD_BALANCER: OnceLock<(String, Trust)> = OnceLock::new();

impl Trust {
    /// Trusts the authorities of a file, or else those of the system. `certificate` is the pair of a client certificate
    /// and its key. An error names the file at fault.
    pub fn read(
        authority: Option<&Path>,
        certificate: Option<(&Path, &Path)>,
    ) -> Result<Trust, String> {
        let roots = match authority {
            None => system_roots(),
            Some(file) => add_roots(RootCertStore::empty(), file)?,
        };
        let trust = Trust::of_roots(roots, certificate)?;
        Ok(Trust { authority: authority.map(Path::to_owned), ..trust })
    }

    /// For a server that may or may not belong to the cluster: trusts the authorities of the system as well as those
    /// of the process, and presents no certificate.
    pub fn of_system_and_process() -> Result<Trust, String> {
        let mut roots = system_roots();
        if let Some(file) = Trust::of_process().map_err(|error| error.to_string())?.authority {
            roots = add_roots(roots, &file)?;
        }
        Trust::of_roots(roots, None)
    }

    fn of_roots(
        roots: RootCertStore,
        certificate: Option<(&Path, &Path)>,
    ) -> Result<Trust, String> {
        let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let config = match certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let with_file_name =
                    |file: &Path, text: String| format!("{} {text}", file.display());
                let chain = files::certificates(certificate)
                    .map_err(|text| with_file_name(certificate, text))?;
                let private_key = files::key(key).map_err(|text| with_file_name(key, text))?;
                let certified = CertifiedKey::from_der(chain, private_key, &provider())
                    .map_err(|error| with_file_name(key, format!("cannot be used: {error}")))?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
        };
        Ok(Trust { config: Arc::new(config), name: None, authority: None })
    }

    /// Trusts the nodes of a cluster at any address, and presents the certificate of this process. Returns `None` if
    /// there are no authorities, or the certificate names no cluster.
    pub fn of_nodes(tls: &Tls) -> Option<Trust> {
        let (config, cluster) = tls.node_client_config()?;
        Some(Trust { config, name: Some(cluster.server_name()), authority: None })
    }

    /// Sets the default of the process. Call this before the first connection. Without `authority`, the variable
    /// `AWS_CA_BUNDLE` names the CA file.
    pub fn install(
        authority: Option<&Path>,
        certificate: Option<(&Path, &Path)>,
    ) -> Result<(), String> {
        // A second call has no effect, because existing connections would keep the first settings.
        let _ = PROCESS_DEFAULT.set(Trust::with_bundle(authority, certificate)?);
        Ok(())
    }

    /// Extends the default for one `host:port` by the authorities of the system. A load balancer may present its own
    /// certificate, or pass TLS through to servers that expect the client certificate of this process.
    pub(crate) fn install_for_load_balancer(address: &str) -> Result<(), String> {
        let own = Trust::of_process().map_err(|error| error.to_string())?;
        let mut trust = Trust::of_system_and_process()?;
        Arc::make_mut(&mut trust.config).client_auth_cert_resolver =
            Arc::clone(&own.config.client_auth_cert_resolver);
        // A command has only one load balancer.
        let _ = LOAD_BALANCER.set((address.to_owned(), trust));
        Ok(())
    }

    /// The environment variable that makes a child process trust the same authorities, if they come from a file.
    pub fn for_children() -> Option<(&'static str, PathBuf)> {
        let authority = PROCESS_DEFAULT.get()?.authority.as_ref()?;
        Some((BUNDLE_VARIABLE, authority.clone()))
    }

    fn with_bundle(
        authority: Option<&Path>,
        certificate: Option<(&Path, &Path)>,
    ) -> Result<Trust, String> {
        let bundle = std::env::var_os(BUNDLE_VARIABLE).filter(|file| !file.is_empty());
        match (authority, bundle.map(PathBuf::from)) {
            (None, Some(bundle)) => Trust::read(Some(&bundle), certificate)
                .map_err(|text| format!("{BUNDLE_VARIABLE}: {text}")),
            (authority, _) => Trust::read(authority, certificate),
        }
    }

    /// The default for connections to `host:port`.
    pub(crate) fn of_address(address: &str) -> io::Result<Trust> {
        let load_balancer = LOAD_BALANCER.get().filter(|(own, _)| own == address);
        load_balancer.map_or_else(Trust::of_process, |(_, trust)| Ok(trust.clone()))
    }

    /// The default of the process. Its files are read when the first connection needs them.
    pub(crate) fn of_process() -> io::Result<Trust> {
        if let Some(trust) = PROCESS_DEFAULT.get() {
            return Ok(trust.clone());
        }
        let trust = Trust::with_bundle(None, None).map_err(io::Error::other)?;
        Ok(PROCESS_DEFAULT.get_or_init(|| trust).clone())
    }

    /// Encrypts a connection to `host:port`. The server's certificate must name that host, or a node in the case of
    /// [`Trust::of_nodes`].
    pub async fn encrypt<S>(&self, stream: S, address: &str) -> io::Result<MaybeTls<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = self.name.clone().map_or_else(|| server_name(address), Ok)?;
        let encrypted = connect(stream, self.config.clone(), name).await;
        encrypted.map_err(|error| io::Error::new(error.kind(), explain(&error)))
    }
}

/// Unreadable certificates are skipped. A connection that needs one of them fails with an unknown issuer.
fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

fn add_roots(mut roots: RootCertStore, file: &Path) -> Result<RootCertStore, String> {
    let with_file_name = |text: String| format!("{} {text}", file.display());
    for root in files::certificates(file).map_err(with_file_name)? {
        roots.add(root).map_err(|error| with_file_name(format!("cannot be used: {error}")))?;
    }
    Ok(roots)
}

/// The name that the certificate of the server at `host:port` must have.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let invalid_name = |_| io::Error::other(format!("{address} is not a valid TLS server name"));
    ServerName::try_from(host).map_err(invalid_name)
}
