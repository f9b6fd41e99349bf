//! A worker's IAM login at Amazon MSK, and what a connector may change about it.
//!
//! The token names no cluster: any receiver can use it at every cluster of the region for 15 minutes.

use ottla_connect::config::Props;
use ottla_connect::error::ConnectError;
use ottla_security::jaas::{self, CONFIG_KEY};
use ottla_security::sasl::aws_iam::{Form, LOGIN_HANDLER_KEY, TOKEN_HANDLER};

use super::aws::msk::options::{Identity, Options, PROFILE, ROLE};
use super::certificates::Keys;

const SERVERS: &str = "bootstrap.servers";
const PROTOCOL: &str = "security.protocol";
const MECHANISM: &str = "sasl.mechanism";

pub fn is_named(keys: &Props) -> bool {
    Form::of(&|key| keys.get(key).cloned()).is_some()
}

pub fn is_used(keys: &Props) -> bool {
    let is_sasl = |protocol: &String| protocol.to_ascii_uppercase().contains("SASL");
    is_named(keys) && keys.get(PROTOCOL).is_some_and(is_sasl)
}

pub fn names_identity(keys: &Props) -> bool {
    let entries = keys.get(CONFIG_KEY).and_then(|text| jaas::parse(text).ok());
    let mut entries = entries.iter().flatten();
    entries.any(|entry| entry.option(ROLE).or(entry.option(PROFILE)).is_some())
}

/// librdkafka lacks the mechanism AWS_MSK_IAM, and MSK takes OAUTHBEARER on the same port. The servers name the region.
pub fn as_oauth(keys: &Props, login: &mut Keys) {
    login.insert(MECHANISM.into(), "OAUTHBEARER".into());
    let handler = login.entry(LOGIN_HANDLER_KEY.into()).or_default();
    if handler.trim().is_empty() || handler.trim().ends_with(".IAMClientCallbackHandler") {
        *handler = TOKEN_HANDLER.into();
    }
    login.extend(keys.get(SERVERS).map(|list| (SERVERS.into(), list.clone())));
}

/// Removes the inherited SASL keys if `specific` changes the login to IAM, or from IAM to a login of its own.
pub fn drop_replaced(keys: &mut Props, specific: &Props, has_other_login: bool) {
    let is_replaced = match is_named(keys) {
        true => has_other_login && !is_named(specific),
        false => is_named(specific),
    };
    if is_replaced {
        keys.retain(|key, _| !key.starts_with("sasl.") || key == MECHANISM);
    }
}

/// Checks the keys of a connector's client that uses IAM against the `inherited` ones.
pub fn check(prefix: &str, inherited: &Props, merged: &Props) -> Result<(), ConnectError> {
    let refuse = |why: String| {
        let message = format!("The IAM login cannot be used with these {prefix}* keys: {why}");
        Err(ConnectError::config(message))
    };
    if !is_used(inherited) {
        return refuse("a connector can use IAM only if the worker's client does".into());
    }
    let decides_receiver =
        |key: &str| [SERVERS, PROTOCOL].contains(&key) || key.starts_with("ssl.");
    let value = |keys: &Props, key: &str| keys.get(key).map(|value| value.trim().to_owned());
    let mut keys = merged.keys().chain(inherited.keys());
    if let Some(key) =
        keys.find(|key| decides_receiver(key) && value(merged, key) != value(inherited, key))
    {
        return refuse(format!(
            "{key} differs from the worker's, so another server could receive the worker's AWS signature"
        ));
    }
    let identity = |keys: &Props| {
        let options = Options::read(&|key| keys.get(key).cloned());
        options.map(|options| options.identity)
    };
    let own = identity(merged).map_err(|error| ConnectError::config(error.0))?;
    match (own, identity(inherited).ok()) {
        (own, Some(other)) if own == other => Ok(()),
        (Identity::Role { keys: Some(_), .. }, _)
        | (
            Identity::Role { .. },
            Some(Identity::DefaultChain | Identity::Role { keys: None, .. }),
        ) => Ok(()),
        (Identity::Role { .. }, _) => refuse(format!(
            "the worker does not use the machine's default identity, so an {ROLE} needs keys of its own"
        )),
        _ => refuse(format!(
            "a connector can set its own {ROLE}, but cannot select the worker's default identity or an {PROFILE}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::kafka::{Role, client_config, client_keys, worker_keys};

    const IAM: &str = "sasl.mechanism=AWS_MSK_IAM\n\
        sasl.client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler";
    const TOKEN: &str = "sasl.mechanism=OAUTHBEARER\n\
        sasl.login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
    const SCRAM: &str = "sasl.mechanism=SCRAM-SHA-512\nsasl.username=ann\nsasl.password=hunter2";
    const DEFAULT: &str = "the default AWS identity";

    fn props(prefix: &str, lines: &str) -> Props {
        let pairs = lines.lines().filter_map(|line| line.split_once('='));
        Props::from_iter(pairs.map(|(key, value)| (format!("{prefix}{key}"), value.to_owned())))
    }

    fn jaas(options: &str) -> String {
        format!("sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required {options};")
    }

    fn worker(login: &str) -> Props {
        props(
            "",
            &format!("{SERVERS}=127.0.0.1:1\n{PROTOCOL}=SASL_PLAINTEXT\n{login}"),
        )
    }

    /// Who the client logs in as, or the error.
    fn outcome(keys: Result<Props, ConnectError>) -> String {
        match keys.and_then(|keys| client_config(Role::Producer, &keys)) {
            Ok(config) => config.security().unwrap().sasl().unwrap().user().to_owned(),
            Err(error) => error.to_string(),
        }
    }

    fn connector(login: &str, overrides: &str) -> String {
        let overrides = props("producer.override.", overrides);
        outcome(client_keys(Role::Producer, &worker(login), &overrides))
    }

    #[test]
    fn an_option_is_followed_or_refused() {
        for (options, expected) in [
            ("", DEFAULT),
            (
                "awsDebugCreds=true awsMaxRetries=\"7\" awsMaxBackOffTimeMs=\"0\"",
                DEFAULT,
            ),
            ("awsProfileName=shop awsAddDefaultProviders=false", "shop"),
            ("awsRoleArn=reader awsStsRegion=\"aws-global\"", "reader"),
            ("awsRoleARN=hunter2", "\"awsRoleARN\" is not supported"),
            (
                "awsRoleArn=a awsProfileName=b",
                "either awsProfileName or awsRoleArn",
            ),
            ("awsRoleExternalId=hunter2", "needs awsRoleArn"),
            ("awsRoleArn=a awsRoleSecretAccessKey=hunter2", "set both"),
            (
                "awsAddDefaultProviders=false",
                "needs awsProfileName or awsRoleArn",
            ),
            ("awsStsRegion=\"us-east-1.example.com\"", "must be a region"),
            ("awsShouldUseFips=yes", "true or false"),
            ("awsMaxRetries=hunter2", "must be an integer"),
        ] {
            for form in [IAM, TOKEN] {
                let found = connector(&format!("{form}\n{}", jaas(options)), "");
                assert!(
                    found.contains(expected) && !found.contains("hunter2"),
                    "{options}: {found}"
                );
            }
        }
        for (key, expected) in [
            (
                "sasl.oauthbearer.token.endpoint.url=file:///token",
                "cannot be combined",
            ),
            (
                "sasl.login.callback.handler.class=com.example.Own",
                "cannot be loaded",
            ),
        ] {
            let found = connector(&format!("{IAM}\n{key}"), "");
            assert!(found.contains(expected), "{key}: {found}");
        }
    }

    #[test]
    fn a_connector_cannot_redirect_the_signature_or_borrow_an_identity() {
        let other_servers = format!("{SERVERS}=127.0.0.1:2");
        for form in [IAM, TOKEN] {
            let login = format!("{form}\n{}", jaas("awsRoleArn=connectors"));
            for (overrides, expected) in [
                (format!("{SERVERS}=127.0.0.1:1\n{login}"), "connectors"),
                (jaas("awsRoleArn=shop"), "shop"),
                (format!("{TOKEN}\n{}", jaas("awsRoleArn=shop")), "shop"),
                (format!("{other_servers}\n{SCRAM}"), "ann"),
                (other_servers.clone(), "bootstrap.servers differs"),
                (
                    format!("{other_servers}\n{}", jaas("awsRoleArn=shop")),
                    "bootstrap.servers differs",
                ),
                (format!("{PROTOCOL}=SASL_SSL"), "security.protocol differs"),
                (
                    "ssl.endpoint.identification.algorithm=".into(),
                    "algorithm differs",
                ),
                (jaas(""), "cannot select"),
                ("sasl.jaas.config=".into(), "cannot select"),
                (jaas("awsProfileName=admin"), "cannot select"),
            ] {
                let found = connector(&login, &overrides);
                assert!(
                    found == expected || found.contains(expected) && expected.contains(' '),
                    "{overrides}: {found}"
                );
            }
            let limited = format!("{form}\n{}", jaas("awsProfileName=limited"));
            let found = connector(&limited, &jaas("awsRoleArn=admin"));
            assert!(found.contains("needs keys of its own"), "{found}");
            let found = connector(SCRAM, &format!("{other_servers}\n{form}"));
            assert!(
                found.contains("only if the worker's client does"),
                "{found}"
            );
            let found = connector(&login, "sasl.username=ann\nsasl.password=hunter2");
            assert!(found.contains("cannot be"), "{found}");
        }
    }

    #[test]
    fn a_role_applies_to_the_right_clients() {
        let (mut worker, role) = (worker(IAM), jaas("awsRoleArn=shop"));
        let of_consumer = props("consumer.override.", &role);
        assert_eq!(
            outcome(client_keys(Role::Producer, &worker, &of_consumer)),
            "shop"
        );
        worker.extend(props("producer.", &role));
        assert_eq!(
            outcome(client_keys(Role::Producer, &worker, &Props::new())),
            "shop"
        );
        assert_eq!(outcome(Ok(worker_keys(Role::Producer, &worker))), DEFAULT);
    }
}
