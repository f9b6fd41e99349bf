//! A URL of the identity provider: `https:`, `http:` or `file:`.

use std::error::Error;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::{RequestBuilder, Url, redirect};

use crate::jaas::Entry;
use crate::sasl::settings;
use crate::{Lookup, SettingsError, tls};

const MAX_DOCUMENT_BYTES: usize = 4 << 20;
const DEFAULT_TIMEOUT_MS: u64 = 10_000;
pub const CONNECT_TIMEOUT: &str = "sasl.login.connect.timeout.ms";
pub const READ_TIMEOUT: &str = "sasl.login.read.timeout.ms";

pub enum Endpoint {
    File(PathBuf),
    Http(reqwest::Client, Url),
}

impl Endpoint {
    /// `None` if `key` is not set. As in Kafka, the `ssl.*` options of the JAAS entry configure HTTPS.
    pub fn new(
        lookup: Lookup,
        key: &str,
        entries: &[Entry],
    ) -> Result<Option<Endpoint>, SettingsError> {
        let url = settings::text(lookup, key);
        url.map(|url| Endpoint::parse(lookup, key, &url, &jaas_options(entries)))
            .transpose()
    }

    /// `setting` names the URL in errors. `lookup` has the timeouts, and `tls` the `ssl.*` keys.
    pub fn parse(
        lookup: Lookup,
        setting: &str,
        url: &str,
        tls: Lookup,
    ) -> Result<Endpoint, SettingsError> {
        // The URL may contain a password, so errors do not quote it.
        let failed = |why: &str| SettingsError(format!("{setting}: {why}"));
        let url = Url::parse(url).map_err(|error| failed(&format!("not a URL: {error}")))?;
        match url.scheme() {
            "file" => {
                let path = url
                    .to_file_path()
                    .map_err(|()| failed("expected file:///ABSOLUTE/PATH"))?;
                Ok(Endpoint::File(path))
            }
            "http" | "https" => {
                let timeout = |key| {
                    settings::number(lookup, key, DEFAULT_TIMEOUT_MS).map(Duration::from_millis)
                };
                let connect_timeout = timeout(CONNECT_TIMEOUT)?;
                let builder = reqwest::Client::builder()
                    .no_proxy()
                    .redirect(redirect::Policy::none())
                    .connect_timeout(connect_timeout)
                    .timeout(connect_timeout + timeout(READ_TIMEOUT)?);
                let builder =
                    tls::configure_http(builder, tls).map_err(|error| failed(&error.0))?;
                let client = builder.build().map_err(|error| failed(&describe(error)))?;
                Ok(Endpoint::Http(client, url))
            }
            _ => Err(failed("the URL must start with https:, http: or file:")),
        }
    }
}

/// Looks up the first value of an option, also if it is empty.
pub fn jaas_options(entries: &[Entry]) -> impl Fn(&str) -> Option<String> {
    move |name| {
        let value = entries.iter().find_map(|entry| entry.option(name));
        value.map(str::to_owned)
    }
}

/// Blocks.
pub fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| {
            file.take(MAX_DOCUMENT_BYTES as u64 + 1)
                .read_to_end(&mut bytes)
        })
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    if bytes.len() > MAX_DOCUMENT_BYTES {
        return Err(format!(
            "{} is larger than {MAX_DOCUMENT_BYTES} bytes",
            path.display()
        ));
    }
    Ok(bytes
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(&bytes)
        .to_vec())
}

/// The body of a successful response.
pub async fn send(request: RequestBuilder) -> Result<Vec<u8>, String> {
    let mut response = request
        .header("Accept", "application/json")
        .send()
        .await
        .map_err(describe)?;
    if !response.status().is_success() {
        return Err(format!(
            "the server responded with HTTP {}",
            response.status()
        ));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_DOCUMENT_BYTES {
            return Err(format!(
                "the response is larger than {MAX_DOCUMENT_BYTES} bytes"
            ));
        }
    }
    Ok(body)
}

/// The innermost cause, which is the one that says what to fix.
fn describe(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}

/// Exponential backoff between the attempts to reach an endpoint.
pub struct Backoff {
    first: Duration,
    pub max: Duration,
}

impl Backoff {
    /// Reads `PREFIX.retry.backoff.ms` and `PREFIX.retry.backoff.max.ms`.
    pub fn new(lookup: Lookup, prefix: &str) -> Result<Backoff, SettingsError> {
        let read = |name, default| {
            settings::number(lookup, &format!("{prefix}.retry.backoff.{name}"), default)
        };
        let millis = |ms: u64| Duration::from_millis(ms.clamp(1, u32::MAX.into()));
        Ok(Backoff {
            first: millis(read("ms", 100)?),
            max: millis(read("max.ms", 10_000)?),
        })
    }

    /// The pause after this many failures in a row.
    pub fn after(&self, failures: u32) -> Duration {
        ottla_base::Backoff::new(self.first, self.max).delay_after(failures.saturating_sub(1))
    }
}
