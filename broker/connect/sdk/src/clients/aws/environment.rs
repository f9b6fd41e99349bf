//! The worker's AWS variables and profiles, and the endpoints that follow from them. No connector can change these.

use std::collections::HashMap;
use std::path::Path;

use aws_config::profile::ProfileSet;
use aws_runtime::env_config::EnvConfigValue;
use aws_sdk_sts::config::endpoint::{DefaultResolver, Params, ResolveEndpoint};
use aws_types::os_shim_internal::Env;
use futures_util::FutureExt;

use super::profile::{self, File, Kind};
use crate::clients::egress_policy::trace;

pub struct Environment {
    variables: Env,
    pub config_file: File,
    pub credentials_file: File,
    /// Of both files.
    pub profiles: ProfileSet,
    /// Why `profiles` is empty, if a file is malformed. Keys in a connector or in variables do not need the files.
    pub malformed: Option<String>,
    pub profile_name: String,
}

impl Environment {
    pub fn read() -> Environment {
        Environment::read_with(std::iter::empty())
    }

    /// The `overrides` replace the process's variables.
    pub fn read_with<'a>(overrides: impl Iterator<Item = (&'a str, &'a str)>) -> Environment {
        let overrides = overrides.map(|(name, value)| (name.into(), value.into()));
        let home = std::env::home_dir().map(|home| ("HOME".into(), home.into()));
        let variables = std::env::vars_os().chain(home).chain(overrides);
        Environment::of(
            variables
                .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())),
        )
    }

    /// Blank variables count as unset.
    pub fn of(variables: impl Iterator<Item = (String, String)>) -> Environment {
        let variables = variables.map(|(name, value)| (name, value.trim().to_owned()));
        let variables: HashMap<_, _> = variables.filter(|(_, value)| !value.is_empty()).collect();
        let get = |name: &str| variables.get(name).map(String::as_str);
        let file = |kind, path: &str| File {
            kind,
            path: match path.strip_prefix("~/").zip(get("HOME")) {
                Some((rest, home)) => Path::new(home).join(rest),
                None => path.into(),
            },
        };
        let config_file = file(
            Kind::Config,
            get("AWS_CONFIG_FILE").unwrap_or("~/.aws/config"),
        );
        let credentials_file = file(
            Kind::Credentials,
            get("AWS_SHARED_CREDENTIALS_FILE").unwrap_or("~/.aws/credentials"),
        );
        let profile_name = get("AWS_PROFILE").or(get("AWS_DEFAULT_PROFILE"));
        let profile_name = profile_name.unwrap_or("default").to_owned();
        let profiles = profile::load(&[&config_file, &credentials_file], &profile_name)
            .inspect_err(|problem| profile::warn_once(problem.clone()));
        Environment {
            malformed: profiles.as_ref().err().cloned(),
            profiles: profiles.unwrap_or_default(),
            variables: variables.into(),
            config_file,
            credentials_file,
            profile_name,
        }
    }

    pub fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).ok()
    }

    /// The variable `AWS_KEY`, or else the profile's `key`.
    pub fn setting(&self, key: &str) -> Option<String> {
        let of_profile = self.profiles.get(key).filter(|value| !value.is_empty());
        self.variable(&format!("AWS_{}", key.to_uppercase()))
            .or(of_profile.map(str::to_owned))
    }

    fn is_on(&self, key: &str) -> bool {
        self.setting(key)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub fn region(&self) -> Option<String> {
        let variable = self
            .variable("AWS_REGION")
            .or_else(|| self.variable("AWS_DEFAULT_REGION"));
        variable.or_else(|| self.setting("region"))
    }

    pub fn endpoint(&self, service: &str, region: &str) -> Result<String, String> {
        let url = EnvConfigValue::new()
            .env("AWS_ENDPOINT_URL")
            .profile("endpoint_url")
            .service_id(service);
        let url = url
            .load(&self.variables, Some(&self.profiles))
            .map(|(url, _)| url.into_owned());
        // object_store's name for it.
        let url = url.or_else(|| self.variable("AWS_ENDPOINT").filter(|_| service == "s3"));
        match url.filter(|url| !url.is_empty() && !self.is_on("ignore_configured_endpoint_urls")) {
            Some(url) => Ok(url),
            None => self
                .regional_endpoint(service, region)
                .map_err(|why| format!("{service} has no endpoint in region {region}: {why}")),
        }
    }

    /// STS's endpoint rules know the domain of each partition. The other services' hosts are derived from STS's.
    fn regional_endpoint(&self, service: &str, region: &str) -> Result<String, String> {
        let (fips, dual_stack) = (
            self.is_on("use_fips_endpoint"),
            self.is_on("use_dualstack_endpoint"),
        );
        let params = Params::builder().region(region).use_fips(fips);
        let params = params
            .use_dual_stack(dual_stack && !matches!(service, "s3" | "secrets manager"))
            .build();
        let (params, resolver) = (
            params.map_err(|error| trace(&error))?,
            DefaultResolver::new(),
        );
        let sts = resolver
            .resolve_endpoint(&params)
            .now_or_never()
            .expect("the rules do no I/O");
        let sts = sts.map_err(|error| trace(&*error))?;
        let (_, domain) = sts.url().split_once('.').ok_or("its domain is unknown")?;
        let suffix = if fips { "-fips" } else { "" };
        match service {
            // In GovCloud, the standard hosts of these are their FIPS hosts.
            "sts" | "sns" | "ssm" => Ok(sts.url().replacen("sts", service, 1)),
            "sagemaker runtime" => Ok(format!("https://runtime{suffix}.sagemaker.{domain}")),
            // Its standard hosts are dual-stack.
            "secrets manager" => Ok(format!("https://secretsmanager{suffix}.{domain}")),
            "s3" if fips && domain.ends_with(".cn") => {
                Err("its partition does not support FIPS".into())
            }
            "s3" if dual_stack => Ok(format!("https://s3{suffix}.dualstack.{domain}")),
            _ => Ok(format!("https://{service}{suffix}.{domain}")),
        }
    }
}
