//! The kinds of response, and the embedded files.

use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use meridian_drill::report::chart;
use meridian_server::listener::HttpResponse;
use meridian_server::responses::answer;

pub fn html(status: StatusCode, body: impl Into<Bytes>) -> HttpResponse {
    answer(status, "text/html; charset=utf-8", body)
}

/// `location` is a path of the console with an encoded query.
pub fn redirect(location: &str) -> HttpResponse {
    let mut response = html(StatusCode::SEE_OTHER, "");
    let location = HeaderValue::from_str(location).unwrap_or(HeaderValue::from_static("/"));
    response.headers_mut().insert(header::LOCATION, location);
    response
}

pub fn asset(path: &str) -> Option<HttpResponse> {
    let (kind, content) = match path {
        "/console.css" => ("text/css; charset=utf-8", include_str!("../../assets/console.css")),
        "/chart.css" => ("text/css; charset=utf-8", chart::STYLE),
        "/console.js" => {
            ("text/javascript; charset=utf-8", include_str!("../../assets/console.js"))
        }
        "/icon.svg" => ("image/svg+xml", include_str!("../../assets/icon.svg")),
        _ => return None,
    };
    Some(answer(StatusCode::OK, kind, content))
}
