//! A copy of this node's dynamic TLS settings in its data directory. A node needs its stores to reach its peers, which
//! is before it has the metadata.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ottla_proto::config::{Origin, ServerConfig};

const FILE: &str = "dynamic-tls.json";

type Settings = BTreeMap<String, String>;

/// `config` with the saved settings. `None` if there are none.
pub fn apply(config: &ServerConfig) -> Result<Option<ServerConfig>, String> {
    let path = config.log_dir.join(FILE);
    let saved = read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let apply = || config.with_dynamic(&Settings::new(), &saved);
    let applied = (!saved.is_empty()).then(apply).transpose();
    applied.map_err(|error| format!("{}: {error}", path.display()))
}

/// Saves the dynamic TLS settings of `config`, if they have changed. Blocks on the disk.
pub(super) fn save(config: &ServerConfig) {
    let dynamic =
        super::tls_settings(config).filter(|(_, setting)| setting.origin == Origin::DynamicBroker);
    let settings: Settings = dynamic
        .map(|(key, setting)| (key.to_owned(), setting.value.clone()))
        .collect();
    let path = config.log_dir.join(FILE);
    if read(&path).is_ok_and(|saved| saved == settings) {
        return;
    }
    if let Err(error) = write(&path, &settings) {
        tracing::warn!(path = %path.display(), %error, "failed to save the dynamic TLS settings for the next start");
    }
}

fn read(path: &Path) -> io::Result<Settings> {
    match fs::read(path) {
        // The parser's error could quote a password.
        Ok(bytes) => {
            serde_json::from_slice(&bytes).map_err(|_| io::Error::other("the file is malformed"))
        }
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Settings::new()),
        Err(error) => Err(error),
    }
}

fn write(path: &Path, settings: &Settings) -> io::Result<()> {
    let draft = path.with_extension("tmp");
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&draft)?;
    file.write_all(&serde_json::to_vec(settings)?)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}
