//! The Java credentials providers that connector files name.

use ottla_connect::config::classes::simple_name;

/// Confluent's provider class for the `sts.*` keys.
pub const ASSUME_ROLE_PROVIDER: &str = "AwsAssumeRoleCredentialsProvider";
/// Providers of the AWS SDK for Java, versions 1 and 2, whose sources are in the default chain.
const CHAIN_PROVIDERS: &[&str] = &[
    "DefaultAWSCredentialsProviderChain",
    "DefaultCredentialsProvider",
    "EnvironmentVariableCredentialsProvider",
    "WebIdentityTokenCredentialsProvider",
    "WebIdentityTokenFileCredentialsProvider",
    "ProfileCredentialsProvider",
    "ContainerCredentialsProvider",
    "EC2ContainerCredentialsProviderWrapper",
    "InstanceProfileCredentialsProvider",
];

pub fn provider_class(value: &str) -> Result<(), String> {
    let class = simple_name(value);
    if class == ASSUME_ROLE_PROVIDER || CHAIN_PROVIDERS.contains(&class) {
        return Ok(());
    }
    Err(format!(
        "custom Java classes are not supported: use {ASSUME_ROLE_PROVIDER} or a provider of the AWS SDK"
    ))
}
