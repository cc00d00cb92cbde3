//! Explains TLS failures in terms that operators can act on.

use super::validity::day;
use rustls::{AlertDescription, CertificateError, Error};
use std::error::Error as StdError;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

/// Explains a failed handshake, or a connection that broke because of one. In the message, *it* is the peer.
pub fn explain(error: &(dyn StdError + 'static)) -> String {
    match tls_error(error) {
        Some(error) => explain_tls_error(error),
        None if error.downcast_ref().is_some_and(is_hang_up) => {
            "it closed the connection during the TLS handshake".to_owned()
        }
        None => error.to_string(),
    }
}

/// Finds the TLS error in the chain of an error's causes.
fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<Error>() {
            return Some(found);
        }
        // The `source` of an `io::Error` skips the error that it wraps.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

fn is_hang_up(error: &io::Error) -> bool {
    is_closed_by_peer(error) || error.kind() == io::ErrorKind::UnexpectedEof
}

/// Whether a write failed because the peer has closed the connection.
pub(super) fn is_closed_by_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
    [BrokenPipe, ConnectionAborted, ConnectionReset].contains(&error.kind())
}

fn explain_tls_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => explain_certificate_error(error),
        Error::AlertReceived(alert) => explain_alert(*alert),
        Error::NoCertificatesPresented => "it presented no certificate".to_owned(),
        Error::InvalidMessage(_) => "it does not speak TLS".to_owned(),
        other => other.to_string(),
    }
}

fn explain_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is not signed by a trusted authority: it belongs to another cluster, or its \
             authority is missing from the local CA file"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            // rustls lists the names in the debug format of its own types.
            let names: Vec<&str> = presented.iter().map(|name| bare_name(name)).collect();
            format!("its certificate is for {}, not for {}", names.join(", "), expected.to_str())
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            let end = UNIX_EPOCH + Duration::from_secs(not_after.as_secs());
            format!("its certificate expired on {}", day(end))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            let begin = UNIX_EPOCH + Duration::from_secs(not_before.as_secs());
            format!("its certificate is not valid before {}; compare the clocks", day(begin))
        }
        other => format!("its certificate was rejected: {other}"),
    }
}

/// Extracts `name` from `DnsName("name")`, or `address` from `IpAddress(address)`.
fn bare_name(name: &str) -> &str {
    let inner = name.split_once('(').map_or(name, |(_, inner)| inner);
    inner.trim_end_matches(')').trim_matches('"')
}

fn explain_alert(alert: AlertDescription) -> String {
    match alert {
        // `DecryptError` occurs if the peer trusts another authority with the same name.
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it does not trust the authority of the local certificate: it belongs to another cluster, or that \
             authority is missing from its CA file"
                .to_owned()
        }
        AlertDescription::BadCertificate => {
            "it rejected the local certificate, which is for another cluster, node or host".to_owned()
        }
        AlertDescription::CertificateExpired => {
            "it rejected the local certificate as expired or not yet valid; check its validity dates \
             and both clocks"
                .to_owned()
        }
        AlertDescription::CertificateRequired => "it requires a client certificate, but none was presented".to_owned(),
        other => format!("it ended the TLS handshake with the alert {other:?}"),
    }
}
