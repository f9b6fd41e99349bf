//! Selects a source of credentials from the worker's environment. Sends no request.

use std::path::{Path, PathBuf};

use object_store::aws::AwsCredential;
use reqwest::Url;

use super::container::{Authorization, Endpoint};
use super::profile::Profile;
use super::{checked, unrestricted};
use crate::clients::egress_policy::Guard;

const ECS_HOST: &str = "169.254.170.2";
/// ECS's agent, and the EKS Pod Identity agent over IPv4 and IPv6.
const AGENT_HOSTS: [&str; 3] = [ECS_HOST, "169.254.170.23", "[fd00:ec2::23]"];

#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    Keys(AwsCredential),
    WebIdentity {
        token_file: String,
        role_arn: String,
    },
    Profile(Profile),
    Container(Endpoint),
    /// At the standard address if there is no endpoint.
    Instance {
        endpoint: Option<String>,
    },
}

/// The first source that the environment configures, or why there is none.
pub fn select(variable: &dyn Fn(&str) -> Option<String>, guard: &Guard) -> Result<Source, String> {
    if let Some(id) = variable("AWS_ACCESS_KEY_ID") {
        let secret = variable("AWS_SECRET_ACCESS_KEY");
        let secret = secret.ok_or("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not")?;
        let token = variable("AWS_SESSION_TOKEN").or_else(|| variable("AWS_TOKEN"));
        return checked(&id, &secret, token.as_deref()).map(Source::Keys);
    }
    if let (Some(token_file), Some(role_arn)) = (
        variable("AWS_WEB_IDENTITY_TOKEN_FILE"),
        variable("AWS_ROLE_ARN"),
    ) {
        std::fs::File::open(&token_file)
            .map_err(|e| format!("AWS_WEB_IDENTITY_TOKEN_FILE {token_file}: {e}"))?;
        return Ok(Source::WebIdentity {
            token_file,
            role_arn,
        });
    }
    let given = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let in_home = || Some(Path::new(&variable("HOME")?).join(".aws/credentials"));
    if let Some(file) = given.or_else(in_home).filter(|file| file.exists()) {
        let name = variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
        return Ok(Source::Profile(Profile { file, name }));
    }
    let relative = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let relative =
        relative.map(|path| format!("http://{ECS_HOST}/{}", path.trim_start_matches('/')));
    if let Some(address) = relative.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
        let file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
        let file = file.map(|path| Authorization::File(path.into()));
        let token = || variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(Authorization::Token);
        return Ok(Source::Container(Endpoint {
            url: container_url(&address, guard)?,
            authorization: file.or_else(token),
        }));
    }
    // This variable is object_store's, and AWS_EC2_METADATA_DISABLED does not apply to it.
    if let endpoint @ Some(_) = variable("AWS_METADATA_ENDPOINT") {
        return Ok(Source::Instance { endpoint });
    }
    let endpoint = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
    let enabled = match variable("AWS_EC2_METADATA_DISABLED") {
        Some(disabled) => disabled.eq_ignore_ascii_case("false"),
        None => endpoint.is_some() || guard.allow_link_local,
    };
    if enabled {
        return Ok(Source::Instance { endpoint });
    }
    Err("the connector has no access key, and the worker has no AWS_ACCESS_KEY_ID, web identity token, \
         credentials file or container credentials. To use an EC2 instance role, start the worker with \
         AWS_EC2_METADATA_DISABLED=false"
        .into())
}

/// Of the link-local addresses, only those of the credential agents are allowed.
fn container_url(address: &str, guard: &Guard) -> Result<Url, String> {
    let refused = |why| format!("container credentials: {why}");
    let url = unrestricted().check(address).map_err(refused)?;
    if url
        .host_str()
        .is_some_and(|host| AGENT_HOSTS.contains(&host))
    {
        return Ok(url);
    }
    let any_host = Guard {
        allow_link_local: guard.allow_link_local,
        allowed_hosts: Vec::new(),
    };
    any_host.check(address).map_err(refused)
}
