//! The URLs of admin calls.

use std::net::SocketAddr;

/// Whether a request to this URL is encrypted or stays on this machine.
pub fn is_confidential(url: &str) -> bool {
    let Some(address) = url.strip_prefix("http://") else { return url.starts_with("https://") };
    address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]

    fn only_tls_and_loopback_are_confidential() {
        for url in ["https://db1:1", "http://127.7.0.1:1", "http://[::1]:1", "http://localhost:1"] {
            assert!(is_confidential(url), "{url}");
        }
        for url in ["http://db1:1", "http://192.0.2.1:1", "http://localhost.example:1"] {
            assert!(!is_confidential(url), "{url}");
        }
    }
}
