//! An AWS provider's parameters in the worker's configuration.

use std::path::PathBuf;
use std::time::Duration;

use ottla_connect::config::{Props, Secret, whole_regex, with_prefix};
use regex::Regex;

const AMAZON: &str = "com.amazonaws.kafka.config.providers";
const CUSTENBORDER: &str = "com.github.jcustenborder.kafka.config.aws";
const CUSTENBORDER_TTL_MS: &str = "300000";
const NOT_FOUND: &str = "NotFoundStrategy";
/// A shorter time to live is raised to this.
const TTL_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    SecretsManager,
    ParameterStore,
    S3,
}

pub struct Definition {
    pub name: String,
    pub service: Service,
    /// The parameters of its class.
    pub parameters: &'static [&'static str],
    pub region: Option<String>,
    pub endpoint: Option<String>,
    /// An access key and a secret key.
    pub keys: Option<(String, Secret)>,
    /// Of the names of secrets.
    pub prefix: Option<String>,
    /// For references without their own.
    pub ttl: Option<Duration>,
    pub ignores_missing: bool,
    pub allowed: Option<Regex>,
    pub local_dir: Option<PathBuf>,
}

impl Definition {
    pub fn read(name: &str, worker: &Props) -> Result<Definition, String> {
        let prefix = format!("config.providers.{name}.");
        let keys = with_prefix(worker, &prefix);
        let class = keys.get("class").map_or("", |class| class.trim());
        let (package, simple) = class.rsplit_once('.').unwrap_or((AMAZON, class));
        let (service, parameters): (_, &'static [&'static str]) = match (package, simple) {
            (AMAZON, "SecretsManagerConfigProvider") => {
                (Service::SecretsManager, &["region", "endpoint", NOT_FOUND])
            }
            (AMAZON, "SsmParamStoreConfigProvider") => {
                (Service::ParameterStore, &["region", "endpoint", NOT_FOUND])
            }
            (AMAZON, "S3ImportConfigProvider") => {
                (Service::S3, &["region", "endpoint", "local_dir"])
            }
            (CUSTENBORDER, "SecretsManagerConfigProvider") => (
                Service::SecretsManager,
                &[
                    "aws.region",
                    "aws.endpoint.url",
                    "aws.access.key",
                    "aws.secret.key",
                    "secret.prefix",
                    "secret.ttl.ms",
                ],
            ),
            _ => {
                return Err(format!(
                    "{prefix}class {class} is not supported: use {AMAZON}.{simple}"
                ));
            }
        };
        let invalid = |key: &str, why: &str| format!("{prefix}param.{key}: {why}");
        let any = |key: &str| keys.get(&format!("param.{key}")).map(|value| value.trim());
        let get = |key: &'static str| {
            any(key).filter(|value| !value.is_empty() && parameters.contains(&key))
        };
        if any("allowed.paths").is_some() {
            return Err(invalid(
                "allowed.paths",
                "use allowlist.pattern for this class",
            ));
        }
        let (region, endpoint) = (get(parameters[0]), get(parameters[1]));
        region
            .map_or(Ok(()), check_region)
            .map_err(|why| invalid(parameters[0], &why))?;
        let default_ttl = (package == CUSTENBORDER).then_some(CUSTENBORDER_TTL_MS);
        let ttl = get("secret.ttl.ms")
            .or(default_ttl)
            .map(parse_ttl)
            .transpose();
        let allowed = any("allowlist.pattern").map(whole_regex).transpose();
        Ok(Definition {
            name: name.to_owned(),
            service,
            parameters,
            region: region.map(str::to_owned),
            endpoint: endpoint.map(|address| match address.contains("://") {
                true => address.to_owned(),
                false => format!("https://{address}"),
            }),
            keys: match (get("aws.access.key"), get("aws.secret.key")) {
                (Some(id), Some(secret)) => Some((id.to_owned(), Secret::new(secret))),
                (None, None) => None,
                _ => {
                    return Err(invalid(
                        "aws.access.key",
                        "set it together with aws.secret.key",
                    ));
                }
            },
            prefix: get("secret.prefix").map(|prefix| prefix.trim_end_matches('/').to_owned()),
            ttl: ttl.map_err(|why| invalid("secret.ttl.ms", &why))?,
            ignores_missing: match get(NOT_FOUND).map(str::to_ascii_lowercase).as_deref() {
                None | Some("fail") => false,
                Some("ignore") => true,
                Some(_) => return Err(invalid(NOT_FOUND, "expected fail or ignore")),
            },
            allowed: allowed.map_err(|error| invalid("allowlist.pattern", &error.to_string()))?,
            local_dir: get("local_dir").map(PathBuf::from),
        })
    }
}

pub fn parse_ttl(text: &str) -> Result<Duration, String> {
    let millis = text
        .parse()
        .map_err(|_| format!("{text} is not a number of milliseconds"))?;
    Ok(Duration::from_millis(millis).max(TTL_MIN))
}

/// A region becomes a part of a host.
pub fn check_region(region: &str) -> Result<(), String> {
    match region
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || c == '-')
    {
        true => Ok(()),
        false => Err(format!(
            "the region {region} may contain only letters, digits and -"
        )),
    }
}
