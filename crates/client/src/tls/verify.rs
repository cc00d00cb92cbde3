//! Verifies that a certificate is signed by an authority and currently valid for a purpose.

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage};

/// The purpose for which a certificate is presented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Server,
    Client,
}

/// Verifies the first certificate of a chain in the same way as a peer does.
pub(super) fn verify(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
    purpose: Purpose,
) -> Result<(), Error> {
    let (first, intermediates) = chain.split_first().ok_or(Error::BadDer)?;
    let anchors =
        authorities.iter().filter_map(|authority| webpki::anchor_from_trusted_cert(authority).ok());
    let anchors: Vec<_> = anchors.collect();
    let usage = match purpose {
        Purpose::Server => KeyUsage::server_auth(),
        Purpose::Client => KeyUsage::client_auth(),
    };
    let algorithms = provider().signature_verification_algorithms.all;
    let certificate = EndEntityCert::try_from(first)?;
    certificate
        .verify_for_usage(algorithms, &anchors, intermediates, UnixTime::now(), usage, None, None)
        .map(drop)
}

/// The cryptography provider of all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would add minutes to the build"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
