//! Requests to S3 and to endpoints, under the egress policy.

use std::time::Duration;

use ottla_connect_sdk::clients::aws;
use ottla_connect_sdk::clients::egress_policy::{Refused, path_part, trace};
use ottla_connect_sdk::clients::http::Signer;
pub use ottla_connect_sdk::clients::http::wait;
use reqwest::{Client, Url};

use super::Access;
use super::keys::{ACCESS_KEY, PREFIX, SECRET_KEY, secret};
use super::options::Options;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub fn client(access: &Access) -> Result<Client, String> {
    let builder = access.guard.builder().connect_timeout(CONNECT_TIMEOUT);
    builder.build().map_err(|error| trace(&error))
}

/// An address followed by these path segments. An error does not quote it, because it may have a password.
pub fn url<'a>(
    address: &str,
    segments: impl IntoIterator<Item = &'a str>,
    access: &Access,
) -> Result<Url, String> {
    let mut url = access
        .guard
        .check(address)
        .map_err(|refused| match refused {
            Refused::Address(_) => "'endpoint' must be an http:// or https:// URL".to_owned(),
            other => other.to_string(),
        })?;
    let has_login = !url.username().is_empty() || url.password().is_some();
    if has_login || url.query().is_some() || url.fragment().is_some() {
        return Err(format!(
            "'endpoint' cannot have a user, a password, a query or a fragment. Secrets belong in the connector's {PREFIX}* keys"
        ));
    }
    let mut path = url.path().trim_end_matches('/').to_owned();
    for segment in segments {
        if matches!(segment, "" | "." | "..") {
            return Err("a name, or a part of a path, cannot be empty, . or ..".into());
        }
        // AWS signs a tilde as it is.
        path += &format!("/{}", path_part(segment).replace("%7E", "~"));
    }
    url.set_path(&path);
    Ok(url)
}

/// The address of an AWS service and a signer for it. `service` has its names in endpoints and in signatures.
pub fn aws_service(
    service: (&str, &str),
    fallback_region: Option<&str>,
    options: &Options,
    access: &Access,
) -> Result<(String, Signer), String> {
    let region = match options.get("region") {
        Some(region) => Some(region.to_owned()),
        None => aws::default_region().map_err(|error| error.message)?,
    };
    let region = region.or(fallback_region.map(str::to_owned));
    let region = region.ok_or("the option 'region' is missing, and AWS_REGION is not set")?;
    if region.is_empty()
        || !region
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-')
    {
        return Err("'region' may contain only letters, digits and -".into());
    }
    let model = &options.declaration.name;
    let own = match [ACCESS_KEY, SECRET_KEY].map(|key| secret(access.props, model, key)) {
        [Some(id), Some(key)] => Some((id, key)),
        [None, None] => None,
        _ => {
            return Err(format!(
                "set both {PREFIX}{model}.{ACCESS_KEY} and {PREFIX}{model}.{SECRET_KEY}, or neither"
            ));
        }
    };
    let address = match options.get("endpoint") {
        Some(address) => address.to_owned(),
        None => aws::endpoint(service.0, &region).map_err(|error| error.message)?,
    };
    let signer = Signer {
        credentials: aws::credentials(own, &region, access.guard).map_err(|error| error.message)?,
        service: service.1.to_owned(),
        region,
    };
    Ok((address, signer))
}

/// An AWS error code for a message, if it looks like one.
pub fn error_code(code: Option<&str>) -> String {
    let is_code = |code: &&str| code.len() <= 64 && code.chars().all(|c| c.is_ascii_alphanumeric());
    code.filter(is_code)
        .map_or(String::new(), |code| format!(" ({code})"))
}
