//! Generates a cluster's certificate authority and the certificates that it issues.
//!
//! # Invariants
//!
//! - Every issued certificate is verified against its authority in the same way as a peer will
//!   verify it.
//! - Keys are ECDSA on P-256, which every client of the last ten years supports.
//!
//! Tested by `tests.rs`, and by `tests/sdk` with clients that do not use rustls.

use super::files;
use super::holder::{ClusterName, Holder};
use super::signing_key::{SigningKey, serial_number};
use super::verify::{Purpose, verify};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyUsagePurpose, SanType,
};
use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// Certificates are backdated by this much, for machines whose clocks are behind.
const BACKDATING: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The line length of PEM (RFC 7468).
const PEM_LINE_CHARACTERS: usize = 64;

/// A certificate with its key, as PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// An authority that issues certificates for a cluster.
pub struct Authority {
    cluster: ClusterName,
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, SigningKey>,
}

impl Authority {
    /// Creates an authority for a cluster.
    pub fn create(cluster: &ClusterName, days: u32) -> Result<(Authority, Issued), String> {
        let key = SigningKey::generate()?;
        let mut params = authority_params(cluster, &key);
        set_serial_and_validity(&mut params, days)?;
        let certificate = params.self_signed(&key).map_err(|error| error.to_string())?;
        let certificate = certificate.der().clone();
        let issued = encode_issued(&certificate, &key);
        let issuer = Issuer::new(params, key);
        Ok((Authority { cluster: cluster.clone(), certificate, issuer }, issued))
    }

    /// Reads an authority that [`Authority::create`] created. An error names the file at fault.
    pub fn read(certificate_file: &Path, key_file: &Path) -> Result<Authority, String> {
        let with_file_name = |file: &Path, text: String| format!("{} {text}", file.display());
        let found = files::certificates(certificate_file);
        let mut found = found.map_err(|text| with_file_name(certificate_file, text))?;
        // The first certificate of a bundle is the newest. Older authorities are still trusted, but issue no
        // certificates.
        let certificate = found.swap_remove(0);
        let cluster = cluster_of(&certificate).ok_or_else(|| {
            let text = "was not created by `meridian cert ca`; issue the certificates with your own authority, \
                        with the names that docs/operations/certificates.md lists";
            with_file_name(certificate_file, text.to_owned())
        })?;
        let key = files::key(key_file).map_err(|text| with_file_name(key_file, text))?;
        let key = SigningKey::read(&key).map_err(|text| with_file_name(key_file, text))?;
        let issuer = Issuer::new(authority_params(&cluster, &key), key);
        Ok(Authority { cluster, certificate, issuer })
    }

    /// The cluster whose authority this is.
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// Issues a certificate that is valid for `hosts`, DNS names or IP addresses.
    pub fn issue(&self, holder: &Holder, hosts: &[String], days: u32) -> Result<Issued, String> {
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(&holder.to_string());
        for name in holder.dns_names().iter().chain(hosts) {
            params.subject_alt_names.push(alternative_name(name)?);
        }
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        set_serial_and_validity(&mut params, days)?;
        let key = SigningKey::generate()?;
        let certificate =
            params.signed_by(&key, &self.issuer).map_err(|error| error.to_string())?;
        let chain = [certificate.der().clone()];
        for purpose in [Purpose::Server, Purpose::Client] {
            verify(&chain, std::slice::from_ref(&self.certificate), purpose).map_err(|_| {
                "the authority's key does not match its certificate, or the certificate has expired"
                    .to_owned()
            })?;
        }
        Ok(encode_issued(certificate.der(), &key))
    }
}

fn authority_params(cluster: &ClusterName, key: &SigningKey) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("{AUTHORITY_NAME_PREFIX}{cluster}"));
    params.key_identifier_method = KeyIdMethod::PreSpecified(key.id());
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

const AUTHORITY_NAME_PREFIX: &str = "Meridian authority of cluster ";

/// The cluster that an authority's common name refers to.
fn cluster_of(certificate: &CertificateDer<'_>) -> Option<ClusterName> {
    let anchor = webpki::anchor_from_trusted_cert(certificate).ok()?;
    // The subject has a single attribute, whose text is at the end of the encoding.
    let subject = String::from_utf8_lossy(&anchor.subject).into_owned();
    subject.split_once(AUTHORITY_NAME_PREFIX)?.1.parse().ok()
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

fn alternative_name(host: &str) -> Result<SanType, String> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let invalid_host =
        || format!("{host} is neither a DNS name nor an IP address; leave out the port");
    let without_wildcard = host.strip_prefix("*.").unwrap_or(host);
    rustls::pki_types::DnsName::try_from(without_wildcard).map_err(|_| invalid_host())?;
    Ok(SanType::DnsName(host.try_into().map_err(|_| invalid_host())?))
}

/// Assigns a serial number, and a validity period that starts now.
fn set_serial_and_validity(params: &mut CertificateParams, days: u32) -> Result<(), String> {
    let now = SystemTime::now();
    params.not_before = (now - BACKDATING).into();
    params.not_after = (now + DAY * days).into();
    params.serial_number = Some(serial_number()?.into());
    Ok(())
}

fn encode_issued(certificate: &CertificateDer<'_>, key: &SigningKey) -> Issued {
    Issued { certificate: pem("CERTIFICATE", certificate), key: pem("PRIVATE KEY", key.pkcs8()) }
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut pem = format!("-----BEGIN {label}-----\n");
    for line in text.as_bytes().chunks(PEM_LINE_CHARACTERS) {
        pem.push_str(&String::from_utf8_lossy(line));
        pem.push('\n');
    }
    pem + &format!("-----END {label}-----\n")
}
