//! Config providers (KIP-297): `${env:NAME}`, `${file:path:key}`, `${directory:path:file}` in values.
//!
//! What a provider gives is a secret. The unresolved text is what is stored, shown and logged; the
//! resolved values live in [`Resolved`], which shows nothing.

use std::fmt;

use ottla_base::properties;
use regex::Regex;

use super::{Problem, Props, with_prefix};
use crate::error::ConnectError;

/// What a provider reads. The caller does it, so that nothing here touches the system.
pub trait Lookup {
    fn environment(&self, name: &str) -> Option<String>;
    /// The text of a file, or why not. The path is absolute, or as it was written.
    fn file(&self, path: &str) -> Result<String, String>;
    /// The value of `${provider:reference}`, for one of [`Providers::remote`].
    fn remote(&self, provider: &str, _reference: &str) -> Result<String, String> {
        Err(format!(
            "only a Connect worker can use the AWS provider {provider}"
        ))
    }
}

#[derive(Clone, Debug)]
enum Provider {
    /// Only names that the pattern matches as a whole.
    Environment {
        allowed: Option<Regex>,
    },
    /// Only files under these paths.
    File {
        allowed: Vec<String>,
    },
    Directory {
        allowed: Vec<String>,
    },
    /// A service of AWS, with the provider's name.
    Remote(String),
    /// It gives nothing: the worker does not name it.
    Closed,
}

/// The providers of a worker.
#[derive(Clone, Debug)]
pub struct Providers(Vec<(String, Provider)>);

/// A configuration with its secrets in it.
#[derive(Clone)]
pub struct Resolved {
    values: Props,
    /// Keys, each with what a provider gave for it.
    given: Vec<(String, String)>,
}

impl Resolved {
    /// With secrets: for those who act by it, never for those who show it.
    pub fn reveal(&self) -> &Props {
        &self.values
    }

    pub fn is_secret(&self, key: &str) -> bool {
        self.given.iter().any(|(given, _)| given == key)
    }

    /// What the providers gave, each with the key that it was for.
    pub fn given(&self) -> impl Iterator<Item = (&str, &str)> {
        self.given.iter().map(|(k, v)| (k.as_str(), v.as_str()))
    }
}

impl fmt::Debug for Resolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.values.iter().map(|(key, value)| {
            let hidden = self.is_secret(key);
            (key, if hidden { super::secret::HIDDEN } else { value })
        });
        f.debug_map().entries(shown).finish()
    }
}

impl Default for Providers {
    /// What there is without configuration: `env`, `file` and `directory`.
    fn default() -> Providers {
        Providers(vec![
            ("env".into(), Provider::Environment { allowed: None }),
            ("file".into(), Provider::File { allowed: vec![] }),
            ("directory".into(), Provider::Directory { allowed: vec![] }),
        ])
    }
}

impl Providers {
    /// The providers that `config.providers` of a worker names, besides those there always are.
    pub fn of_worker(worker: &Props) -> Result<Providers, ConnectError> {
        let mut providers = Providers::default();
        let names = worker.get("config.providers").map_or("", String::as_str);
        for name in super::settings::list(names) {
            let keys = with_prefix(worker, &format!("config.providers.{name}."));
            let provider = provider(&name, &keys)?;
            providers.0.retain(|(known, _)| *known != name);
            providers.0.push((name, provider));
        }
        Ok(providers)
    }

    /// Those for whoever may call the REST API: only what `config.providers` names, as in Kafka Connect. Others
    /// would send the worker's own secrets wherever a connector says.
    pub fn of_callers(worker: &Props) -> Result<Providers, ConnectError> {
        let mut providers = Providers::of_worker(worker)?;
        let names = worker.get("config.providers").map_or("", String::as_str);
        let names = super::settings::list(names);
        for (name, provider) in &mut providers.0 {
            if !names.contains(name) {
                *provider = Provider::Closed;
            }
        }
        Ok(providers)
    }

    /// The names of the providers that read from a service of AWS. The caller interprets their parameters.
    pub fn remote(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|(_, provider)| match provider {
            Provider::Remote(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Refuses a file that none of the providers may read.
    pub fn check_path(&self, path: &str) -> Result<(), String> {
        let mut outcome = Err(format!(
            "a connector created through REST can read {path} only if the worker's config.providers lists a file \
             or directory provider"
        ));
        for (_, provider) in &self.0 {
            if let Provider::File { allowed } | Provider::Directory { allowed } = provider {
                outcome = outcome.or_else(|_| check_allowed(path, allowed));
            }
        }
        outcome
    }

    /// Puts what the providers give into the values. All problems at once.
    pub fn resolve(&self, props: &Props, lookup: &dyn Lookup) -> Result<Resolved, Vec<Problem>> {
        let mut values = Props::new();
        let mut given = Vec::new();
        let mut problems = Vec::new();
        for (key, text) in props {
            match self.resolve_text(text, lookup) {
                Ok((value, found)) => {
                    given.extend(found.into_iter().map(|found| (key.clone(), found)));
                    values.insert(key.clone(), value);
                }
                Err(why) => problems.push(Problem {
                    key: key.clone(),
                    message: format!("{key}: {why}"),
                }),
            }
        }
        if problems.is_empty() {
            Ok(Resolved { values, given })
        } else {
            Err(problems)
        }
    }

    /// The text with what the providers give, and what that was. It is not looked through again.
    fn resolve_text(
        &self,
        text: &str,
        lookup: &dyn Lookup,
    ) -> Result<(String, Vec<String>), String> {
        let mut out = String::new();
        let mut rest = text;
        let mut all = Vec::new();
        while let Some(start) = rest.find("${") {
            let (before, reference) = rest.split_at(start);
            out.push_str(before);
            let Some(end) = reference.find('}') else {
                rest = reference;
                break;
            };
            let inner = &reference[2..end];
            let found = inner
                .split_once(':')
                .and_then(|(name, what)| Some((self.provider(name)?, what)));
            match found {
                Some((provider, what)) => {
                    let given = provider.get(what, lookup)?;
                    out.push_str(&given);
                    all.push(given);
                }
                // Kafka leaves what names no provider as it is; `${topic}` is used by sinks.
                None => out.push_str(&reference[..=end]),
            }
            rest = &reference[end + 1..];
        }
        out.push_str(rest);
        Ok((out, all))
    }

    fn provider(&self, name: &str) -> Option<&Provider> {
        self.0
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, p)| p)
    }
}

impl Provider {
    fn get(&self, what: &str, lookup: &dyn Lookup) -> Result<String, String> {
        match self {
            Provider::Closed => Err(
                "connectors created through REST can use only the providers listed in the worker's \
                 config.providers"
                    .into(),
            ),
            Provider::Remote(name) => lookup.remote(name, what),
            Provider::Environment { allowed } => {
                let name = what.trim_start_matches(':');
                let pass = |r: &Regex| r.find(name).is_some_and(|m| m.len() == name.len());
                if !allowed.as_ref().is_none_or(pass) {
                    return Err(format!(
                        "environment variable {name} is not in the allow list"
                    ));
                }
                lookup
                    .environment(name)
                    .ok_or_else(|| format!("environment variable {name} is not set"))
            }
            Provider::File { allowed } => {
                let (path, key) = path_and_key(what, allowed)?;
                let text = lookup.file(path).map_err(|e| format!("file {path}: {e}"))?;
                let entries = properties::parse(&text).map_err(|e| format!("file {path}: {e}"))?;
                let entry = entries.into_iter().rev().find(|p| p.key == key);
                entry
                    .map(|p| p.value)
                    .ok_or_else(|| format!("file {path} has no key {key}"))
            }
            Provider::Directory { allowed } => {
                let (path, file) = path_and_key(what, allowed)?;
                if file.contains(['/', '\\']) || file == ".." {
                    return Err(format!("{file} is not a valid file name"));
                }
                let path = format!("{}/{file}", path.trim_end_matches('/'));
                lookup.file(&path).map_err(|e| format!("file {path}: {e}"))
            }
        }
    }
}

fn path_and_key<'a>(what: &'a str, allowed: &[String]) -> Result<(&'a str, &'a str), String> {
    let (path, key) = what
        .rsplit_once(':')
        .ok_or_else(|| format!("{what:?} must be a path, a colon and a key"))?;
    check_allowed(path, allowed).map(|()| (path, key))
}

fn check_allowed(path: &str, allowed: &[String]) -> Result<(), String> {
    let outside = path.split('/').any(|part| part == "..");
    let under = |dir: &String| {
        let rest = path.strip_prefix(dir.trim_end_matches('/'));
        rest.is_some_and(|r| r.is_empty() || r.starts_with('/'))
    };
    if !allowed.is_empty() && (outside || !allowed.iter().any(under)) {
        return Err(format!("file {path} is not under allowed.paths"));
    }
    Ok(())
}

fn provider(name: &str, keys: &Props) -> Result<Provider, ConnectError> {
    let class = keys.get("class").map_or("", |class| class.trim());
    let param = |key: &str| keys.get(&format!("param.{key}"));
    let allowed = || super::settings::list(param("allowed.paths").map_or("", |v| v));
    Ok(match super::classes::simple_name(class) {
        "EnvVarConfigProvider" => {
            let pattern = param("allowlist.pattern")
                .map(|p| Regex::new(p))
                .transpose();
            let allowed = pattern.map_err(|e| {
                ConnectError::config(format!(
                    "config.providers.{name}.param.allowlist.pattern: {e}"
                ))
            })?;
            Provider::Environment { allowed }
        }
        "FileConfigProvider" => Provider::File { allowed: allowed() },
        "DirectoryConfigProvider" => Provider::Directory { allowed: allowed() },
        "SecretsManagerConfigProvider"
        | "SsmParamStoreConfigProvider"
        | "S3ImportConfigProvider" => Provider::Remote(name.to_owned()),
        "" => {
            let message = format!("config.providers.{name}.class is missing");
            return Err(ConnectError::config(message));
        }
        _ => {
            let message = format!(
                "config.providers.{name}.class {class} is not supported: use EnvVarConfigProvider, \
                 FileConfigProvider or DirectoryConfigProvider, or in a Connect worker SecretsManagerConfigProvider, \
                 SsmParamStoreConfigProvider or S3ImportConfigProvider"
            );
            return Err(ConnectError::config(message));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fake;
    impl Lookup for Fake {
        fn environment(&self, name: &str) -> Option<String> {
            (name == "PASSWORD").then(|| "s3cret".into())
        }
        fn file(&self, path: &str) -> Result<String, String> {
            match path {
                "/run/keys" => Ok("user=me\npassword=${env:PASSWORD}".into()),
                "/run/dir/token" => Ok("tok".into()),
                _ => Err("no such file".into()),
            }
        }
    }

    fn props(pairs: &[(&str, &str)]) -> Props {
        let pairs = pairs.iter();
        pairs.map(|(k, v)| (k.to_string(), v.to_string())).collect()
    }

    #[test]
    fn secrets_are_resolved_and_never_shown() {
        let given = props(&[
            ("a", "${env:PASSWORD}"),
            (
                "b",
                "x-${file:/run/keys:user}-${directory:/run/dir:token}-y",
            ),
            ("c", "${topic} ${unknown:x} ${env"),
            ("d", "${file:/run/keys:password}"),
        ]);
        let resolved = Providers::default().resolve(&given, &Fake).unwrap();
        let values = resolved.reveal();
        assert_eq!(values["a"], "s3cret");
        assert_eq!(values["b"], "x-me-tok-y");
        assert_eq!(values["c"], "${topic} ${unknown:x} ${env");
        assert_eq!(values["d"], "${env:PASSWORD}", "not looked through again");
        assert!(resolved.is_secret("b") && !resolved.is_secret("c"));
        assert!(!format!("{resolved:?}").contains("s3cret"));
    }

    #[test]
    fn what_is_missing_or_not_allowed_is_a_problem() {
        let worker = props(&[
            ("config.providers", "env, files, tokens"),
            ("config.providers.tokens.class", "DirectoryConfigProvider"),
            (
                "config.providers.env.class",
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
            ),
            ("config.providers.env.param.allowlist.pattern", "CONNECT_.*"),
            ("config.providers.files.class", "FileConfigProvider"),
            ("config.providers.files.param.allowed.paths", "/run/dir"),
        ]);
        let providers = Providers::of_worker(&worker).unwrap();
        let given = props(&[
            ("a", "${env:PASSWORD}"),
            ("b", "${files:/run/keys:user}"),
            ("c", "${files:/run/dir/../keys:user}"),
            ("d", "${env:CONNECT_X}"),
            ("e", "${file:/gone:x}"),
        ]);
        let problems = providers.resolve(&given, &Fake).unwrap_err();
        let messages: Vec<_> = problems.iter().map(|p| p.message.as_str()).collect();
        assert_eq!(
            messages,
            [
                "a: environment variable PASSWORD is not in the allow list",
                "b: file /run/keys is not under allowed.paths",
                "c: file /run/dir/../keys is not under allowed.paths",
                "d: environment variable CONNECT_X is not set",
                "e: file /gone: no such file",
            ]
        );
        // Whoever calls has what the worker names, and nothing else.
        let callers = Providers::of_callers(&worker).unwrap();
        let ask = |text| callers.resolve(&props(&[("a", text)]), &Fake);
        assert!(ask("${tokens:/run/dir:token}").is_ok());
        let refused = ask("${file:/run/keys:user}").unwrap_err();
        assert!(refused[0].message.contains("config.providers"));
        assert!(ask("${topic}").is_ok());
    }
}
