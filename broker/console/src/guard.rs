//! Keeps other web sites from using the console through a user's browser.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use reqwest::Url;

use crate::error::ApiError;
use crate::settings::Settings;

/// Another origin cannot send this header without a CORS preflight, which the console never grants.
const CSRF_HEADER: &str = "x-ottla-console";
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const RESPONSE_HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

pub async fn guard(
    State(settings): State<Arc<Settings>>,
    request: Request,
    next: Next,
) -> Response {
    let checked = check(
        &settings,
        request.method(),
        request.uri().path(),
        request.headers(),
    );
    let mut response = match checked {
        Ok(()) => next.run(request).await,
        Err(message) => ApiError::denied(message).into_response(),
    };
    for (name, value) in RESPONSE_HEADERS {
        response
            .headers_mut()
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }
    response
}

/// A header that is not ASCII reads as empty.
pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers
        .get(name)
        .map(|value| value.to_str().unwrap_or_default())
}

fn check(
    settings: &Settings,
    method: &Method,
    path: &str,
    headers: &HeaderMap,
) -> Result<(), String> {
    let host = header(headers, "host").unwrap_or_default();
    let unknown = |name: &str| {
        format!(
            "{name:?} is not an address of this console. If it should be, add it with --public-url."
        )
    };
    let url = Url::parse(&format!("{}://{host}", settings.scheme())).ok();
    let url = url
        .filter(|_| !host.contains(['@', '/', '\\', '?', '#']))
        .ok_or_else(|| unknown(host))?;
    // DNS rebinding needs a domain name. Any port passes, because port forwarding changes it.
    let is_direct = matches!(url.domain(), None | Some("localhost"));
    let public = &settings.public_urls;
    if !is_direct && !public.iter().any(|public| public.domain() == url.domain()) {
        return Err(unknown(host));
    }
    if let Some(origin) = header(headers, "origin") {
        let mut allowed = public.iter().chain(is_direct.then_some(&url));
        if !allowed.any(|url| url.origin().ascii_serialization() == origin) {
            return Err(unknown(origin));
        }
    }
    let is_own = matches!(
        header(headers, "sec-fetch-site"),
        None | Some("same-origin" | "none")
    );
    if !is_own && path.starts_with("/api/") {
        return Err("Other sites cannot call the console's API.".into());
    }
    if !method.is_safe() && !headers.contains_key(CSRF_HEADER) {
        return Err(format!("This request needs the header {CSRF_HEADER}."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;
    use crate::settings::tests::options;

    /// For a console whose public URL is https://console.test.
    fn passes(host: &str, origin: Option<&str>) -> bool {
        let settings = Settings::new(&options("", "")).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("host", host.as_bytes().try_into().unwrap());
        if let Some(origin) = origin {
            headers.insert("origin", origin.as_bytes().try_into().unwrap());
        }
        check(&settings, &Method::GET, "/api/topics", &headers).is_ok()
    }

    #[test]
    fn hosts_and_origins() {
        for (host, origin, expected) in [
            ("127.0.0.1:8080", None, true),
            ("[::1]:8080", Some("http://[::1]:8080"), true),
            ("localhost:5000", Some("http://localhost:5000"), true),
            ("Console.test:443", Some("https://console.test"), true),
            ("127.0.0.1:8080", Some("https://console.test"), true),
            ("localhost:5000", Some("http://localhost:5001"), false),
            ("localhost", Some("null"), false),
            ("console.test", Some("http://console.test"), false),
            ("other.test", Some("http://other.test"), false),
            ("localhost.other.test", None, false),
            ("other.test@localhost", None, false),
            ("", None, false),
        ] {
            assert_eq!(passes(host, origin), expected, "{host} {origin:?}");
        }
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn a_mutated_origin_never_passes(noise in "[ -~é]{1,6}", at in 0..=12usize) {
            let mut host = "console.test".to_owned();
            host.insert_str(at, &noise);
            let origin = format!("https://{host}");
            prop_assert!(!passes(&host, Some(&origin)));
        }
    }
}
