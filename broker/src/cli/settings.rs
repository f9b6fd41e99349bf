//! Reads a broker's configuration from its file, the environment and the command line; and `ottla config`.

use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use ottla_node::security::credentials::InitialUsers;
use ottla_node::tiering::backup::Cipher;
use ottla_proto::config::definitions::broker::{Recognised, recognise};
use ottla_proto::config::properties::{self, MAX_FILE_BYTES};
use ottla_proto::config::{self, ConfigErrors, ServerConfig};
use ottla_server::server::check_security;

use super::{bitnami, data_directory, fail, image_secrets, registry};
use crate::cli::providers;

/// Where the settings of a broker come from.
#[derive(Args)]
pub struct Settings {
    /// Kafka's server.properties (KRaft). KAFKA_* and KAFKA_CFG_* environment variables override it.
    file: Option<PathBuf>,
    /// Overrides file and environment; may be given several times.
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
    /// Treat unknown, removed and stray keys and variables as errors instead of warnings.
    #[arg(long)]
    strict: bool,
}

pub struct Loaded {
    pub config: ServerConfig,
    pub warnings: Vec<String>,
    /// One line about the keys that have no effect.
    pub notices: Option<String>,
}

impl Settings {
    pub fn load(&self) -> Result<Loaded, String> {
        let file = self.file.as_deref().map(read).transpose()?;
        let file = file
            .as_ref()
            .map(|(name, text)| (name.as_str(), text.as_str()));
        let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value)));
        let mut environment = environment.collect();
        let text = file.map_or("", |(_, text)| text);
        let mut warnings = image_secrets::expand(&mut environment, text, image_secrets::DIRECTORY)?;
        warnings.extend(bitnami::expand(&mut environment, text, &self.overrides)?);
        if self.strict && !warnings.is_empty() {
            return Err(warnings.join("\n"));
        }
        let (mut config, mut notices) = ServerConfig::load_with_providers(
            file,
            environment,
            &self.overrides,
            &providers::resolve,
        )
        .map_err(|e| e.to_string())?;
        InitialUsers::parse(&config).map_err(|e| e.to_string())?;
        Cipher::of(&config)?;
        if self.strict && !config.warnings().is_empty() {
            return Err(ConfigErrors(config.warnings().to_vec()).to_string());
        }
        data_directory::choose(&mut config)?;
        // These have a warning each.
        notices.retain(|notice| !matches!(recognise(&notice.key), Recognised::Foreign(_)));
        warnings.extend(config.warnings().iter().map(ToString::to_string));
        warnings.extend(data_directory::usage_line(&config));
        if config.quorum_voters.len() == 2 {
            warnings.push(TWO_VOTERS.to_owned());
        }
        Ok(Loaded {
            config,
            warnings,
            notices: config::notices_line(&notices),
        })
    }
}

const TWO_VOTERS: &str = "controller.quorum.voters: a quorum of two tolerates no failure, because it needs both \
    controllers; three tolerate one";

/// The file's name and text. More than a configuration can be is not read.
pub(super) fn read(path: &Path) -> Result<(String, String), String> {
    let name = path.display().to_string();
    let mut bytes = Vec::new();
    let limit = MAX_FILE_BYTES as u64 + 1;
    let read = std::fs::File::open(path).and_then(|f| f.take(limit).read_to_end(&mut bytes));
    read.map_err(|e| format!("{name}: {e}"))?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(format!("{name}: longer than {MAX_FILE_BYTES} bytes"));
    }
    let text = properties::decode(&bytes).map_err(|e| format!("{name}: {e}"))?;
    Ok((name, text))
}

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ConfigCommand {
    /// A broker key, a topic config or a KAFKA_* variable. Without it, every key is printed.
    key: Option<String>,
    #[command(subcommand)]
    check: Option<Check>,
}

#[derive(Subcommand)]
enum Check {
    /// Check a broker's configuration as `ottla server` would, without starting it or writing anything.
    ///
    /// Exit code 0: the broker accepts it; 1: it does not.
    Check(Settings),
}

pub fn run(command: ConfigCommand) -> ExitCode {
    let text = match (command.check, command.key) {
        (Some(Check::Check(settings)), _) => check(&settings),
        (None, Some(key)) => config::key_reference(&key),
        (None, None) => Ok(config::reference_markdown()),
    };
    match text {
        Ok(text) => {
            // A closed pipe (`| head`) is no error.
            let _ = io::stdout().write_all(text.as_bytes());
            ExitCode::SUCCESS
        }
        Err(message) => fail(&message),
    }
}

fn check(settings: &Settings) -> Result<String, String> {
    let mut loaded = settings.load()?;
    match check_security(&loaded.config).map_err(|e| e.to_string())? {
        Some(warning) if settings.strict => return Err(warning),
        lines => loaded.warnings.extend(
            lines
                .iter()
                .flat_map(|lines| lines.lines())
                .map(str::to_owned),
        ),
    }
    if let Some(registry) = registry::Role::of(&loaded.config)? {
        loaded.warnings.extend(registry.warnings);
    }
    let warnings = loaded
        .warnings
        .iter()
        .map(|line| format!("warning: {line}\n"));
    let notices = loaded
        .notices
        .iter()
        .map(|line| format!("notice: {line}\n"));
    let lines: String = warnings.chain(notices).collect();
    Ok(format!("{lines}The configuration is valid.\n"))
}
