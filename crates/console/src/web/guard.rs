//! The checks of every request, and the security headers of every response.
//!
//! Tested below, and by `tests/console/test_console_access.py`.

use http::header::{self, HeaderMap, HeaderValue};
use http::uri::Authority;
use std::net::IpAddr;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; frame-ancestors 'none'; base-uri 'none'";
/// A report has an inline style sheet, and may neither run scripts nor submit forms. It keeps the console's origin,
/// because its link back would otherwise not carry the session's cookie.
pub const REPORT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; sandbox allow-same-origin";

/// Whether `Host` names this console, which defeats DNS rebinding. Any port is accepted, because a tunnel changes it.
pub fn is_own_host(headers: &HeaderMap, address: IpAddr, names: &[String]) -> bool {
    let Some(authority) = authority(headers) else { return false };
    let host = authority.host();
    let is_own = match host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(ip) => {
            (ip == address && !ip.is_unspecified()) || (ip.is_loopback() && address.is_loopback())
        }
        Err(_) => address.is_loopback() && host.eq_ignore_ascii_case("localhost"),
    };
    is_own || names.iter().any(|name| name.eq_ignore_ascii_case(host))
}

/// Whether the browser used HTTPS to reach a proxy that serves the console under one of `names`.
pub fn is_behind_tls_proxy(headers: &HeaderMap, names: &[String]) -> bool {
    let is_named =
        |given: Authority| names.iter().any(|name| name.eq_ignore_ascii_case(given.host()));
    authority(headers).is_some_and(is_named)
        && (header_text(headers, "x-forwarded-proto") == Some("https")
            || header_text(headers, "origin").is_some_and(|origin| origin.starts_with("https://")))
}

fn authority(headers: &HeaderMap) -> Option<Authority> {
    header_text(headers, header::HOST.as_str()).filter(|host| !host.contains('@'))?.parse().ok()
}

/// False if the browser reports that another origin sent the request. Clients that report nothing still need the CSRF
/// token.
pub fn is_same_origin(headers: &HeaderMap, scheme: &str) -> bool {
    let own_origin =
        format!("{scheme}://{}", header_text(headers, header::HOST.as_str()).unwrap_or_default());
    headers
        .get(header::ORIGIN)
        .is_none_or(|origin| origin.as_bytes().eq_ignore_ascii_case(own_origin.as_bytes()))
        && headers.get("sec-fetch-site").is_none_or(|site| site == "same-origin")
}

/// Whether another site embeds or fetches the resource, as opposed to linking to it.
pub fn is_embedded(headers: &HeaderMap) -> bool {
    matches!(header_text(headers, "sec-fetch-site"), Some("cross-site" | "same-site"))
        && header_text(headers, "sec-fetch-dest") != Some("document")
}

pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    lines
        .flat_map(|line| line.split(';'))
        .find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Adds the headers that are not set yet.
pub fn add_security_headers(headers: &mut HeaderMap) {
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        // With `no-referrer`, browsers would send `Origin: null` with the console's own forms.
        ("referrer-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_own_names_are_accepted() {
        let names = ["console.example".to_owned()];
        for (address, host, expected) in [
            ("127.0.0.1", "localhost:1", true),
            ("127.0.0.1", "[::1]:1", true),
            ("127.0.0.1", "localhost.example:1", false),
            ("127.0.0.1", "other.example@localhost", false),
            ("127.0.0.1", "192.0.2.1", false),
            ("192.0.2.1", "192.0.2.1:1", true),
            ("192.0.2.1", "localhost", false),
            ("0.0.0.0", "0.0.0.0:1", false),
            ("0.0.0.0", "Console.Example:1", true),
        ] {
            let accepted =
                is_own_host(&headers(&[("host", host)]), address.parse().unwrap(), &names);
            assert_eq!(accepted, expected, "{host} at {address}");
        }
        assert!(!is_own_host(&HeaderMap::new(), "127.0.0.1".parse().unwrap(), &names));
    }

    #[test]
    fn another_port_or_scheme_is_another_origin() {
        let check = |pair| is_same_origin(&headers(&[("host", "localhost:1"), pair]), "http");
        assert!(check(("origin", "http://localhost:1")));
        for origin in ["http://localhost:2", "https://localhost:1", "null"] {
            assert!(!check(("origin", origin)), "{origin}");
        }
        assert!(!check(("sec-fetch-site", "same-site")));
    }
}
