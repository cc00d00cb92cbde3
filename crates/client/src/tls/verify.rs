//! Verifies that a certificate is signed by an authority and currently valid for a purpose.

use rustls::NamedGroup;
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
    let mut provider = rustls::crypto::ring::default_provider();
    // A client sends a key share only for the first group. With P-384, a handshake costs 2.5 times as much.
    provider.kx_groups.sort_by_key(|group| group.name() != NamedGroup::X25519);
    provider
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cheapest_key_exchange_is_offered_first() {
        assert_eq!(provider().kx_groups[0].name(), NamedGroup::X25519);
    }
}
