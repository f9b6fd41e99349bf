//! The connection options of the admin commands, and a blocking interface to the cluster.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use clap::Args;
use kafka_protocol::protocol::Request;
use ottla_admin::{Cluster, Error, Result, client_config};
use ottla_client::Security;
use ottla_proto::config::properties::{self, MAX_FILE_BYTES, PropertiesError};
use tokio::runtime::{Builder, Runtime};

use crate::cli::providers;

pub const DEFAULT_BOOTSTRAP_SERVER: &str = "127.0.0.1:9092";

#[derive(Args)]
pub struct ClientOptions {
    /// Brokers to connect to; one reachable broker is enough [default: bootstrap.servers of the client file, or
    /// 127.0.0.1:9092]
    #[arg(
        long,
        global = true,
        help_heading = "Common options",
        value_name = "HOST:PORT,...",
        value_delimiter = ','
    )]
    bootstrap_server: Vec<String>,
    /// Client properties for TLS and SASL, as for Kafka's tools: security.protocol, ssl.*, sasl.*.
    #[arg(
        long,
        global = true,
        help_heading = "Common options",
        value_name = "FILE"
    )]
    command_config: Option<PathBuf>,
}

impl ClientOptions {
    pub fn cluster(&self) -> Result<Cluster> {
        self.cluster_with(&self.file()?)
    }

    pub fn cluster_with(&self, file: &ClientFile) -> Result<Cluster> {
        Ok(Cluster::new(
            self.bootstrap(file)?,
            client_config(file.security.clone()),
        ))
    }

    /// The content of `--command-config`, or the defaults.
    pub fn file(&self) -> Result<ClientFile> {
        let Some(path) = &self.command_config else {
            return Ok(ClientFile::default());
        };
        ClientFile::read(path).map_err(|reason| {
            Error::invalid(format!("--command-config {}: {reason}", path.display()))
        })
    }

    pub fn bootstrap(&self, file: &ClientFile) -> Result<Vec<String>> {
        let in_file = file
            .bootstrap_servers
            .as_deref()
            .filter(|list| !list.trim().is_empty());
        match self.bootstrap_server.is_empty() {
            true => addresses(in_file.unwrap_or(DEFAULT_BOOTSTRAP_SERVER)),
            false => addresses(&self.bootstrap_server.join(",")),
        }
    }
}

/// Splits a list of brokers. Like Kafka's clients, it ignores a prefix such as `SASL_SSL://`.
pub fn addresses(list: &str) -> Result<Vec<String>> {
    let entries = list
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty());
    let addresses = entries.map(|entry| entry.split_once("://").map_or(entry, |(_, rest)| rest));
    let addresses: Vec<_> = addresses.map(str::to_owned).collect();
    let mut parts = addresses
        .iter()
        .filter_map(|address| address.rsplit_once(':'));
    if !parts.any(|(_, port)| port.parse::<u16>().is_ok()) {
        return Err(Error::invalid(format!(
            "{list:?} is not a broker address. Use HOST:PORT, such as {DEFAULT_BOOTSTRAP_SERVER}"
        )));
    }
    Ok(addresses)
}

pub fn runtime() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Error::unavailable(format!("cannot start the I/O runtime: {error}")))
}

pub struct AdminClient {
    cluster: Cluster,
    runtime: Runtime,
}

impl AdminClient {
    pub fn new(options: &ClientOptions) -> Result<AdminClient> {
        Ok(AdminClient {
            cluster: options.cluster()?,
            runtime: runtime()?,
        })
    }

    /// Sends a request to any reachable bootstrap server.
    pub fn call<R: Request>(
        &self,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        self.runtime
            .block_on(self.cluster.call_any(versions, request))
    }

    /// Sends a request to the broker at `address`.
    pub fn call_broker<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response> {
        self.runtime
            .block_on(self.cluster.call(address, versions, request))
    }
}

/// The content of a Kafka client properties file.
#[derive(Default)]
pub struct ClientFile {
    pub security: Security,
    pub bootstrap_servers: Option<String>,
    pub properties: BTreeMap<String, String>,
}

impl ClientFile {
    /// The error never contains a password.
    pub fn read(path: &Path) -> Result<ClientFile, String> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| format!("cannot read the file: {error}"))?;
        let too_large = || format!("the file is larger than {MAX_FILE_BYTES} bytes");
        if bytes.len() > MAX_FILE_BYTES {
            return Err(too_large());
        }
        let text = properties::decode(&bytes).map_err(|error| error.to_string())?;
        let entries = properties::parse(&text).map_err(|error| match error {
            PropertiesError::TooLarge(_) => too_large(),
            PropertiesError::BadUnicode(line) => format!("line {line}: {error}"),
        })?;
        let entries = entries.into_iter().map(|entry| (entry.key, entry.value));
        let entries = resolve_placeholders(entries.collect())?;
        let security = Security::from_properties(|key| entries.get(key).map(String::as_str));
        Ok(ClientFile {
            security: security.map_err(|error| error.to_string())?,
            bootstrap_servers: entries.get("bootstrap.servers").cloned(),
            properties: entries,
        })
    }
}

/// Resolves the placeholders of `config.providers`, but only in the keys that the client reads.
fn resolve_placeholders(
    mut entries: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, String> {
    let unresolved = entries.clone();
    for (key, value) in &mut entries {
        let is_read = [
            "bootstrap.",
            "security.",
            "sasl.",
            "ssl.",
            "schema.registry.",
            "basic.auth.",
            "bearer.auth.",
        ]
        .iter()
        .any(|prefix| key.starts_with(prefix));
        if is_read && value.contains("${") && unresolved.contains_key("config.providers") {
            *value = providers::resolve(&unresolved, key, value)?;
        }
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;

    use super::addresses;

    const LIST: &str = "a:1, SASL_SSL://[::1]:2 ,";

    #[test]
    fn broker_lists_are_read_like_kafka_does() {
        assert_eq!(addresses(LIST).unwrap(), ["a:1", "[::1]:2"]);
        for list in ["", ",", "broker", "broker:65536"] {
            assert!(addresses(list).unwrap_err().message.contains("HOST:PORT"));
        }
    }

    #[test]
    fn a_mutated_list_is_rejected_or_has_an_address() {
        let mutations = (0..LIST.len(), 0..LIST.len(), "[,:/ é0-9]{0,4}");
        let checked = TestRunner::deterministic().run(&mutations, |(end, start, text)| {
            let list = [&LIST[..end], &text, &LIST[start..]].concat();
            if let Ok(found) = addresses(&list) {
                prop_assert!(!found.is_empty() && found.iter().all(|a| list.contains(a)));
            }
            Ok(())
        });
        checked.unwrap();
    }
}
