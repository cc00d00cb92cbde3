//! Explains TLS failures in terms that operators can act on.

use super::validity::day;
use rustls::{AlertDescription, CertificateError, Error};
use std::error::Error as StdError;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

/// Explains a failed handshake, or a connection that broke because of one; *it* is the other side.
pub fn explain(error: &(dyn StdError + 'static)) -> String {
    match tls_error(error) {
        Some(error) => of_tls(error),
        None if error.downcast_ref().is_some_and(is_hang_up) => {
            "it closed the connection during the TLS handshake".to_owned()
        }
        None => error.to_string(),
    }
}

/// Whether the other side answered a TLS handshake as one does that knows nothing of TLS.
pub fn speaks_no_tls(error: &io::Error) -> bool {
    matches!(tls_error(error), Some(Error::InvalidMessage(_))) || is_hang_up(error)
}

/// The error of TLS among the causes of another.
fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<Error>() {
            return Some(found);
        }
        // An `io::Error` hides its own cause: its `source` is the cause of that.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

fn is_hang_up(error: &io::Error) -> bool {
    has_left(error) || error.kind() == io::ErrorKind::UnexpectedEof
}

/// Whether a write failed because the other side has closed the connection.
pub(super) fn has_left(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
    [BrokenPipe, ConnectionAborted, ConnectionReset].contains(&error.kind())
}

fn of_tls(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => of_certificate(error),
        Error::AlertReceived(alert) => of_alert(*alert),
        Error::NoCertificatesPresented => "it presented no certificate".to_owned(),
        Error::InvalidMessage(_) => "it does not speak TLS".to_owned(),
        other => other.to_string(),
    }
}

fn of_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is not signed by a trusted authority: it belongs to another cluster, or its \
             authority is missing from the local CA file"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            // Those that rustls lists are in the words of its own types.
            let names: Vec<&str> = presented.iter().map(|name| plain(name)).collect();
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

/// `name` of `DnsName("name")`, or `address` of `IpAddress(address)`.
fn plain(name: &str) -> &str {
    let inner = name.split_once('(').map_or(name, |(_, inner)| inner);
    inner.trim_end_matches(')').trim_matches('"')
}

fn of_alert(alert: AlertDescription) -> String {
    match alert {
        // The latter where an authority of the same name is trusted.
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
