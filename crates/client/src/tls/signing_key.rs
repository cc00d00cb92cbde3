//! The private key of an authority or of a certificate's holder: ECDSA on P-256.
//!
//! With a custom key type, `rcgen` needs no feature that would also add a certificate parser to the
//! lock file.

use rcgen::{Error, PublicKeyData, SignatureAlgorithm};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use rustls::pki_types::PrivateKeyDer;

/// The length of a serial number, and of a key identifier (RFC 7093, method 1).
const ID_BYTES: usize = 20;

pub(super) struct SigningKey {
    pkcs8: Vec<u8>,
    pair: EcdsaKeyPair,
}

impl SigningKey {
    pub(super) fn generate() -> Result<SigningKey, String> {
        let generated =
            EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &SystemRandom::new());
        SigningKey::from_pkcs8(generated.map_err(|error| error.to_string())?.as_ref())
    }

    pub(super) fn read(key: &PrivateKeyDer<'_>) -> Result<SigningKey, String> {
        SigningKey::from_pkcs8(key.secret_der())
            .map_err(|_| "is not a key that `meridian cert ca` created".to_owned())
    }

    fn from_pkcs8(pkcs8: &[u8]) -> Result<SigningKey, String> {
        let random = SystemRandom::new();
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8, &random);
        let pair = pair.map_err(|error| error.to_string())?;
        Ok(SigningKey { pkcs8: pkcs8.to_vec(), pair })
    }

    /// The key in the format of key files.
    pub(super) fn pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    /// The key identifier in certificates.
    pub(super) fn id(&self) -> Vec<u8> {
        digest(&SHA256, self.der_bytes()).as_ref().iter().take(ID_BYTES).copied().collect()
    }
}

impl PublicKeyData for SigningKey {
    fn der_bytes(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for SigningKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = self.pair.sign(&SystemRandom::new(), message);
        signature.map(|signature| signature.as_ref().to_vec()).map_err(|_| Error::RemoteKeyError)
    }
}

/// A random serial number.
pub(super) fn serial_number() -> Result<Vec<u8>, String> {
    let mut serial = [0; ID_BYTES];
    SystemRandom::new().fill(&mut serial).map_err(|error| error.to_string())?;
    // Make the number positive, and avoid a leading zero byte.
    serial[0] = (serial[0] & 0x7f) | 0x40;
    Ok(serial.to_vec())
}
