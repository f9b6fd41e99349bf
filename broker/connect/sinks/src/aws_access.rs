//! The credential keys of the sinks for AWS's APIs.

use object_store::aws::AwsCredentialProvider;
use ottla_connect::config::{Check, Definition, Kind, Settings};
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::aws::{self, Role};
use ottla_connect_sdk::clients::egress_policy::Guard;
use ottla_connect_sdk::sinks::context::{NULL, key, text};

pub const KEYS: &[Definition] = &[
    key(
        "aws.access.key.id",
        Kind::Password,
        NULL,
        "Access key; the credentials chain if not set.",
    ),
    key("aws.secret.access.key", Kind::Password, NULL, "Secret key."),
    key(
        "aws.sts.role.arn",
        Kind::String,
        text(""),
        "Role to assume.",
    ),
    key(
        "aws.sts.role.session.name",
        Kind::String,
        text(""),
        "Session name for the assumed role.",
    ),
    key(
        "aws.sts.role.external.id",
        Kind::String,
        text(""),
        "External ID for the assumed role.",
    ),
    key(
        "aws.sts.role.session.duration",
        Kind::Int,
        text("3600"),
        "Session duration in seconds.",
    )
    .check(Check::Between(900, 43200)),
    key(
        "aws.sts.config.endpoint",
        Kind::String,
        text(""),
        "Address of STS; Amazon's if empty.",
    ),
];

/// Those after the two access keys, for a sink that has its own names for these.
pub const ROLE_KEYS: &[Definition] = KEYS.split_at(2).1;

/// The connector's own keys or the default chain, and then the role that it assumes, if any.
pub fn credentials(
    settings: &Settings,
    region: &str,
    guard: &Guard,
) -> Result<AwsCredentialProvider, ConnectError> {
    let secret = |key| settings.secret(key).map_or("", |s| s.reveal());
    let own = match (secret("aws.access.key.id"), secret("aws.secret.access.key")) {
        ("", "") => None,
        ("", _) | (_, "") => {
            return Err(ConnectError::config(
                "set both aws.access.key.id and aws.secret.access.key, or neither",
            ));
        }
        both => Some(both),
    };
    let caller = aws::credentials(own, region, guard)?;
    with_role(settings, caller, region, guard)
}

/// The credentials of the role in [`ROLE_KEYS`], or the caller's if there is none.
pub fn with_role(
    settings: &Settings,
    caller: AwsCredentialProvider,
    region: &str,
    guard: &Guard,
) -> Result<AwsCredentialProvider, ConnectError> {
    let role = Role {
        arn: settings.required_text("aws.sts.role.arn"),
        session_name: settings.required_text("aws.sts.role.session.name"),
        external_id: settings.required_text("aws.sts.role.external.id"),
        duration_seconds: settings.long("aws.sts.role.session.duration"),
        region,
        endpoint: settings.required_text("aws.sts.config.endpoint"),
    };
    match role.arn {
        "" => Ok(caller),
        _ => aws::assume_role(&role, caller, guard),
    }
}
