//! The variables of the apache/kafka image that name files in `/etc/kafka/secrets`. The image's start script turns them
//! into `ssl.*` keys; this does the same.

use std::collections::BTreeMap;
use std::path::Path;

use ottla_proto::config::{properties, variable_of};

use super::settings::read;

pub const DIRECTORY: &str = "/etc/kafka/secrets";

/// Each variable and the key that it sets: a location to the file's path, a password to its content.
const VARIABLES: [(&str, &str); 5] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
    (
        "KAFKA_SSL_TRUSTSTORE_CREDENTIALS",
        "ssl.truststore.password",
    ),
];

/// Replaces these variables by those of their keys. `file` is the text of the broker's file. Returns warnings.
///
/// Where the script would ignore a variable, it still fills in an unset key: without the trust store that it names, a
/// listener would trust the system's CAs.
pub fn expand(
    environment: &mut BTreeMap<String, String>,
    file: &str,
    directory: &str,
) -> Result<Vec<String>, String> {
    let has = |name: &str, text: &str| {
        environment
            .get(name)
            .is_some_and(|value| value.contains(text))
    };
    let uses_tls = has("KAFKA_ADVERTISED_LISTENERS", "SSL://");
    let checks_clients = ["required", "requested"]
        .iter()
        .any(|mode| has("KAFKA_SSL_CLIENT_AUTH", mode));
    let in_file = properties::parse(file).unwrap_or_default();
    let mut warnings = Vec::new();
    for (variable, key) in VARIABLES {
        let Some(name) = environment
            .remove(variable)
            .filter(|name| !name.trim().is_empty())
        else {
            continue;
        };
        let overrides = uses_tls && (checks_clients || !key.starts_with("ssl.truststore."));
        let target = variable_of(key);
        let is_set = environment
            .get(&target)
            .is_some_and(|value| !value.is_empty())
            || in_file
                .iter()
                .any(|entry| entry.key == key && !entry.value.is_empty());
        if is_set && !overrides {
            continue;
        }
        let path = format!("{directory}/{}", name.trim());
        let value = match key.ends_with(".location") {
            true => Ok(path),
            // The name is left out of errors: it may be the password, put there by mistake.
            false => read(Path::new(&path))
                .map(|(_, text)| text)
                .map_err(|error| {
                    let cause = error.strip_prefix(&path).unwrap_or_default();
                    format!(
                        "{variable} must name a file in {directory} that holds the password{cause}"
                    )
                }),
        };
        match value {
            Ok(value) => drop(environment.insert(target, value.trim().to_owned())),
            Err(error) if overrides => return Err(error),
            Err(error) => warnings.push(error),
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TLS: (&str, &str) = ("KAFKA_ADVERTISED_LISTENERS", "A://a:1,SASL_SSL://a:2");

    fn environment(variables: &[(&str, &str)]) -> BTreeMap<String, String> {
        variables
            .iter()
            .map(|&(name, value)| (name.into(), value.into()))
            .collect()
    }

    #[test]
    fn variables_override_keys_only_where_the_image_applies_them() {
        let secrets = tempfile::tempdir().unwrap();
        let directory = secrets.path().to_str().unwrap();
        std::fs::write(secrets.path().join("creds"), "\u{feff}hunter 2\r\n").unwrap();
        let path = format!("{directory}/creds");
        let all = VARIABLES.map(|(variable, _)| (variable, "creds"));
        let own: String = VARIABLES.map(|(_, key)| format!("{key}=own\n")).concat();
        let values = [&*path, "hunter 2", "hunter 2", &*path, "hunter 2"];
        // The first `applied` variables take effect.
        for (others, file, applied) in [
            (&[TLS, ("KAFKA_SSL_CLIENT_AUTH", "required")][..], &*own, 5),
            (&[TLS][..], &*own, 3),
            (&[][..], &*own, 0),
            (&[][..], "", 5),
        ] {
            let mut expanded = environment(&[&all[..], others].concat());
            assert_eq!(expand(&mut expanded, file, directory), Ok(Vec::new()));
            let mut expected = environment(others);
            for ((_, key), value) in VARIABLES.iter().zip(values).take(applied) {
                expected.insert(variable_of(key), value.to_owned());
            }
            assert_eq!(expanded, expected);
        }
    }

    #[test]
    fn a_missing_password_file_is_an_error_only_with_tls() {
        let variable = ("KAFKA_SSL_KEY_CREDENTIALS", "hunter2");
        let error = expand(&mut environment(&[variable, TLS]), "", "/missing").unwrap_err();
        assert!(
            error.starts_with(variable.0) && error.contains("No such file"),
            "{error}"
        );
        assert!(!error.contains("hunter2"), "{error}");
        assert_eq!(
            expand(&mut environment(&[variable]), "", "/missing"),
            Ok(vec![error])
        );
    }
}
