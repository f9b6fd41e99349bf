//! Sets up the log of the process.

mod names;

use std::io::{self, IsTerminal};

use ottla_base::{loggers, supervisor};
use ottla_connect_worker::secrets::Hiding;
use ottla_connect_worker::terminal::Escaping;
use ottla_proto::config::LogFormat;
use ottla_server::http::telemetry::STANDARD_LEVELS;
use tracing_subscriber::{EnvFilter, reload};

use self::names::{LoggerNames, module_filter};

/// Logs to standard error; `RUST_LOG` chooses levels, `info` by default.
pub fn start_logs(format: LogFormat) {
    let standard = || STANDARD_LEVELS.to_owned();
    let (levels, malformed) = match std::env::var(EnvFilter::DEFAULT_ENV) {
        Ok(levels) => match EnvFilter::try_new(&levels) {
            Ok(_) => (levels, None),
            Err(error) => (standard(), Some(format!("{levels}: {error}"))),
        },
        Err(std::env::VarError::NotPresent) => (standard(), None),
        Err(error) => (standard(), Some(error.to_string())),
    };
    let human = match format {
        LogFormat::Human => true,
        LogFormat::Json => false,
        LogFormat::Auto => io::stderr().is_terminal(),
    };
    let logs = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(module_filter(&levels)))
        // A failed write would be reported to standard error again, which panics: a full log disk would stop the process.
        .log_internal_errors(false)
        .with_writer(|| Hiding(Escaping(io::stderr())));
    if human {
        let logs = logs
            .with_target(false)
            .with_ansi(io::stderr().is_terminal())
            .with_filter_reloading();
        let handle = logs.reload_handle();
        loggers::install(&levels, Box::new(move |levels| change(&handle, levels)));
        logs.init();
    } else {
        let logs = logs
            .json()
            .with_writer(|| LoggerNames(Hiding(Escaping(io::stderr()))))
            .with_filter_reloading();
        let handle = logs.reload_handle();
        loggers::install(&levels, Box::new(move |levels| change(&handle, levels)));
        logs.init();
    }
    supervisor::log_panics();
    if let Some(what) = malformed {
        tracing::warn!("RUST_LOG is not understood ({what}): the level is info");
    }
}

fn change<S>(log: &reload::Handle<EnvFilter, S>, levels: &str) -> Result<(), String> {
    let levels = EnvFilter::try_new(module_filter(levels)).map_err(|e| e.to_string())?;
    log.reload(levels).map_err(|e| e.to_string())
}
