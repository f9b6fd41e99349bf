//! Selects a source of credentials from the worker's environment, in boto3's order. Sends no request and runs no command.

use object_store::aws::AwsCredential;
use reqwest::Url;

use super::container::{Authorization, Endpoint};
use super::environment::Environment;
use super::process::Process;
use super::profile::{self, KEY_ID};
use super::sts::Caller;
use super::{checked, unrestricted};
use crate::clients::egress_policy::Guard;

const ECS_HOST: &str = "169.254.170.2";
/// ECS's agent, and the EKS Pod Identity agent over IPv4 and IPv6.
const AGENT_HOSTS: [&str; 3] = [ECS_HOST, "169.254.170.23", "[fd00:ec2::23]"];
const TOKEN_FILE: &str = "web_identity_token_file";
/// STS's default.
pub const SESSION_SECONDS: i64 = 3600;
const INSTANCE_ADVICE: &str =
    "To use an EC2 instance role, start the worker with AWS_EC2_METADATA_DISABLED=false";

#[derive(Debug)]
pub enum Source {
    Keys(AwsCredential),
    Role {
        arn: String,
        session_name: String,
        external_id: String,
        duration_seconds: i64,
        caller: Caller<Box<Source>>,
    },
    Profile(profile::Keys),
    Process(Process),
    Container(Endpoint),
    /// At the standard address if there is no endpoint.
    Instance {
        endpoint: Option<String>,
    },
}

/// `None` if the source is not configured. An error ends the search, so that no other identity is used instead.
type Found = Result<Option<Source>, String>;

/// The first source that the environment configures, or why there is none.
pub fn select(env: &Environment, guard: &Guard) -> Result<Source, String> {
    find(env, guard)?.ok_or_else(|| {
        format!(
            "the connector has no access key, and the worker has no AWS_ACCESS_KEY_ID, web identity token, \
             credentials in profile {} or container credentials. {INSTANCE_ADVICE}",
            env.profile_name
        )
    })
}

/// The first source that the environment configures.
pub fn find(env: &Environment, guard: &Guard) -> Found {
    let name = env.profile_name.as_str();
    let sources: [&dyn Fn() -> Found; 7] = [
        &|| keys(env),
        &|| env.malformed.clone().map_or(Ok(None), Err),
        &|| role(env, name, &[], guard),
        &|| web_identity(|key| env.setting(key)),
        &|| profile_credentials(env, name),
        &|| container(env, guard),
        &|| Ok(instance(env, guard)),
    ];
    let found = sources.iter().find_map(|source| source().transpose());
    found.transpose()
}

/// The source of the selected profile, whatever else the environment configures.
pub fn profile_only(env: &Environment, guard: &Guard) -> Result<Source, String> {
    let name = env.profile_name.as_str();
    env.malformed.clone().map_or(Ok(()), Err)?;
    let found = match role(env, name, &[], guard)? {
        None => source_profile(env, name, &[], guard)?,
        found => found,
    };
    found.ok_or_else(|| format!("profile {name} has no credentials"))
}

fn keys(env: &Environment) -> Found {
    let Some(id) = env.variable("AWS_ACCESS_KEY_ID") else {
        return Ok(None);
    };
    let secret = env.variable("AWS_SECRET_ACCESS_KEY");
    let secret = secret.ok_or("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not")?;
    let tokens = ["AWS_SESSION_TOKEN", "AWS_TOKEN", "AWS_SECURITY_TOKEN"];
    let token = tokens.iter().find_map(|name| env.variable(name));
    Ok(Some(Source::Keys(checked(&id, &secret, token.as_deref())?)))
}

/// Looks up the values of a profile. Only the default profile may be missing.
fn values<'a>(
    env: &'a Environment,
    name: &str,
) -> Result<impl Fn(&str) -> Option<String> + use<'a>, String> {
    let found = profile::find(&env.profiles, name);
    if found.is_none() && name != "default" {
        let (config, credentials) = (
            env.config_file.path.display(),
            env.credentials_file.path.display(),
        );
        return Err(format!(
            "profile {name} is in neither {config} nor {credentials}"
        ));
    }
    Ok(move |key: &str| {
        found?
            .get(key)
            .filter(|value| !value.is_empty())
            .map(str::to_owned)
    })
}

/// The role that a profile assumes with other credentials. `visited` are the profiles whose source it is.
fn role(env: &Environment, name: &str, visited: &[&str], guard: &Guard) -> Found {
    let get = values(env, name)?;
    let (Some(arn), None) = (get("role_arn"), get(TOKEN_FILE)) else {
        return Ok(None);
    };
    let invalid = |why: &str| format!("profile {name}: {why}");
    if visited.contains(&name) {
        return Err(invalid("source_profile forms a loop"));
    }
    if get("mfa_serial").is_some() {
        return Err(invalid(
            "mfa_serial is not supported, because a worker cannot ask for a code",
        ));
    }
    let caller = match (get("source_profile"), get("credential_source")) {
        (Some(source), None) => source_profile(env, &source, &[visited, &[name]].concat(), guard)?
            .ok_or_else(|| invalid(&format!("source_profile {source} has no credentials")))?,
        (None, Some(source)) => credential_source(env, &source, guard)
            .map_err(|why| invalid(&format!("credential_source {source}: {why}")))?,
        _ => {
            return Err(invalid(
                "role_arn needs either source_profile or credential_source",
            ));
        }
    };
    let duration = get("duration_seconds").map_or(Ok(SESSION_SECONDS), |text| text.parse());
    Ok(Some(Source::Role {
        arn,
        session_name: get("role_session_name").unwrap_or_default(),
        external_id: get("external_id").unwrap_or_default(),
        duration_seconds: duration.map_err(|_| invalid("duration_seconds is not a number"))?,
        caller: Caller::Credentials(Box::new(caller)),
    }))
}

/// A source profile's keys take precedence over its role, so a profile can be its own source.
fn source_profile(env: &Environment, name: &str, visited: &[&str], guard: &Guard) -> Found {
    let get = values(env, name)?;
    if get(KEY_ID).is_none()
        && let Some(role) = role(env, name, visited, guard)?
    {
        return Ok(Some(role));
    }
    match web_identity(get)? {
        None => profile_credentials(env, name),
        found => Ok(found),
    }
}

fn credential_source(env: &Environment, name: &str, guard: &Guard) -> Result<Source, String> {
    let (found, otherwise) = match name {
        "Environment" => (keys(env)?, "AWS_ACCESS_KEY_ID is not set"),
        "EcsContainer" => (
            container(env, guard)?,
            "the worker has no container credentials",
        ),
        "Ec2InstanceMetadata" => (instance(env, guard), INSTANCE_ADVICE),
        _ => (
            None,
            "expected Environment, EcsContainer or Ec2InstanceMetadata",
        ),
    };
    found.ok_or_else(|| otherwise.to_owned())
}

fn web_identity(get: impl Fn(&str) -> Option<String>) -> Found {
    let Some(file) = get(TOKEN_FILE) else {
        return Ok(None);
    };
    std::fs::File::open(&file).map_err(|e| format!("web identity token file {file}: {e}"))?;
    Ok(Some(Source::Role {
        arn: get("role_arn")
            .ok_or("a web identity token needs AWS_ROLE_ARN, or role_arn in its profile")?,
        session_name: get("role_session_name").unwrap_or_default(),
        external_id: String::new(),
        duration_seconds: SESSION_SECONDS,
        caller: Caller::WebIdentity(file.into()),
    }))
}

/// Keys in the credentials file, then `credential_process`, then keys in the config file.
fn profile_credentials(env: &Environment, name: &str) -> Found {
    let get = values(env, name)?;
    let unsupported = |key| {
        Err(format!(
            "profile {name}: {key} is not supported. Use another profile with \
             credential_process = aws configure export-credentials --profile {name}"
        ))
    };
    let keys_in = |file: &profile::File| {
        Source::Profile(profile::Keys {
            file: file.clone(),
            profile: name.to_owned(),
        })
    };
    if profile::load(&[&env.credentials_file], name)?
        .get(KEY_ID)
        .is_some()
    {
        return Ok(Some(keys_in(&env.credentials_file)));
    }
    let interactive = ["sso_role_name", "sso_account_id", "login_session"];
    if let Some(key) = interactive.into_iter().find(|key| get(key).is_some()) {
        return unsupported(key);
    }
    Ok(match get("credential_process") {
        Some(command) => Some(Source::Process(Process::new(name, &command))),
        None => get(KEY_ID).map(|_| keys_in(&env.config_file)),
    })
}

fn container(env: &Environment, guard: &Guard) -> Found {
    let relative = env.variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let relative =
        relative.map(|path| format!("http://{ECS_HOST}/{}", path.trim_start_matches('/')));
    let Some(address) = relative.or_else(|| env.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI"))
    else {
        return Ok(None);
    };
    let file = env.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
    let file = file.map(|path| Authorization::File(path.into()));
    let token = || {
        env.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN")
            .map(Authorization::Token)
    };
    Ok(Some(Source::Container(Endpoint {
        url: container_url(&address, guard)?,
        authorization: file.or_else(token),
    })))
}

fn instance(env: &Environment, guard: &Guard) -> Option<Source> {
    // This variable is object_store's, and AWS_EC2_METADATA_DISABLED does not apply to it.
    if let endpoint @ Some(_) = env.variable("AWS_METADATA_ENDPOINT") {
        return Some(Source::Instance { endpoint });
    }
    let endpoint = env.setting("ec2_metadata_service_endpoint");
    let enabled = match env.variable("AWS_EC2_METADATA_DISABLED") {
        Some(disabled) => disabled.eq_ignore_ascii_case("false"),
        None => endpoint.is_some() || guard.allow_link_local,
    };
    enabled.then_some(Source::Instance { endpoint })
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
        ..Guard::default()
    };
    any_host.check(address).map_err(refused)
}
