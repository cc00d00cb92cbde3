//! The authorities that the tools trust for `https://` addresses, and the tools' own client
//! identity.
//!
//! # Invariants
//!
//! - The authorities come from one file (`--ca`, or else `AWS_CA_BUNDLE` as in AWS's tools), or
//!   from the system store if no file is given.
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

/// The variable that names a file of authorities to AWS's tools.
const BUNDLE_VARIABLE: &str = "AWS_CA_BUNDLE";

/// Whom to trust, and what to show.
#[derive(Debug, Clone)]
pub struct Trust {
    config: Arc<ClientConfig>,
    /// Whom servers must prove to be; the host that was connected to where absent.
    name: Option<ServerName<'static>>,
    /// The file of the authorities, where there is one.
    authority: Option<PathBuf>,
}

/// What the command line says of it, for the whole process.
static OF_PROCESS: OnceLock<Trust> = OnceLock::new();

impl Trust {
    /// Trusts the authorities of a file, or of the machine, and shows a certificate where one is given with its
    /// key. An error names the file.
    pub fn read(
        authority: Option<&Path>,
        certificate: Option<(&Path, &Path)>,
    ) -> Result<Trust, String> {
        let mut roots = RootCertStore::empty();
        match authority {
            None => {
                // Those that cannot be read are as good as absent: whoever needs them is told that nobody knows the
                // server's certificate.
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            }
            Some(file) => {
                let named = |text: String| format!("{} {text}", file.display());
                for one in files::certificates(file).map_err(named)? {
                    roots.add(one).map_err(|error| named(format!("cannot be used: {error}")))?;
                }
            }
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let config = match certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let named = |file: &Path, text: String| format!("{} {text}", file.display());
                let chain =
                    files::certificates(certificate).map_err(|text| named(certificate, text))?;
                let read = files::key(key).map_err(|text| named(key, text))?;
                let certified = CertifiedKey::from_der(chain, read, &provider())
                    .map_err(|error| named(key, format!("cannot be used: {error}")))?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
        };
        Ok(Trust { config: Arc::new(config), name: None, authority: authority.map(Path::to_owned) })
    }

    /// Trusts the nodes of a cluster, wherever they are, and shows them the certificate of this process. None where
    /// there are no authorities, or the certificate names no cluster.
    pub fn of_nodes(tls: &Tls) -> Option<Trust> {
        let (config, cluster) = tls.dialling_nodes()?;
        Some(Trust { config, name: Some(cluster.asked_for()), authority: None })
    }

    /// Sets what the whole process trusts and shows, before anything connects. Without `authority` the variable
    /// `AWS_CA_BUNDLE` names the file.
    pub fn install(
        authority: Option<&Path>,
        certificate: Option<(&Path, &Path)>,
    ) -> Result<(), String> {
        // A second one would come too late for connections that exist.
        let _ = OF_PROCESS.set(Trust::with_bundle(authority, certificate)?);
        Ok(())
    }

    /// The variable that makes a child process trust the same, where the command line named a file.
    pub fn for_children() -> Option<(&'static str, PathBuf)> {
        let authority = OF_PROCESS.get()?.authority.as_ref()?;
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

    /// That of the process. Files are read when the first connection needs them.
    pub(crate) fn of_process() -> io::Result<Trust> {
        if let Some(trust) = OF_PROCESS.get() {
            return Ok(trust.clone());
        }
        let trust = Trust::with_bundle(None, None).map_err(io::Error::other)?;
        Ok(OF_PROCESS.get_or_init(|| trust).clone())
    }

    /// Encrypts a connection to `host:port`, which has to prove that it is that host, or a node.
    pub async fn encrypt<S>(&self, stream: S, address: &str) -> io::Result<MaybeTls<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = self.name.clone().map_or_else(|| server_name(address), Ok)?;
        let encrypted = connect(stream, self.config.clone(), name).await;
        encrypted.map_err(|error| io::Error::new(error.kind(), explain(&error)))
    }
}

/// The name that the server at `host:port` must prove.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let wrong = |_| io::Error::other(format!("{address} is not a valid TLS server name"));
    ServerName::try_from(host).map_err(wrong)
}
