//! Proofs of knowing the cluster's secret, which is itself never sent between nodes.

use hmac::{Hmac, KeyInit, Mac};
use meridian_client::Secret;
use sha2::Sha256;

/// Proves knowledge of a secret for one transcript.
pub(crate) fn prove(secret: &str, transcript: &[u8]) -> Vec<u8> {
    mac(secret, transcript).finalize().into_bytes().to_vec()
}

/// Returns the accepted secret with which a proof of the transcript was computed. It takes the same time for every
/// wrong proof.
pub(crate) fn verify_proof<'s>(
    secret: &'s Secret,
    transcript: &[u8],
    proof: &[u8],
) -> Option<&'s str> {
    secret.accepted().find(|candidate| mac(candidate, transcript).verify_slice(proof).is_ok())
}

fn mac(secret: &str, transcript: &[u8]) -> Hmac<Sha256> {
    let key = secret.as_bytes();
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(transcript);
    mac
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_its_transcript_and_secret_only() {
        let secret = Secret::new("0123456789abcdef");
        let other = Secret::new("0123456789abcdeF");
        let proof = prove(secret.reveal(), b"one");
        assert_eq!(verify_proof(&secret, b"one", &proof), Some(secret.reveal()));
        assert!(verify_proof(&secret, b"two", &proof).is_none());
        assert!(verify_proof(&other, b"one", &proof).is_none());
        assert!(verify_proof(&secret, b"one", &proof[..31]).is_none());
    }
}
