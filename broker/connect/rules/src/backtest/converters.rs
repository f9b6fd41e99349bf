//! The connector's converters, for the tables that a backtest reads from topics.

use std::time::{Duration, Instant};

use ottla_connect::config::Props;
use ottla_connect::config::providers::Providers;
use ottla_connect::converter::Converter;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::base::system::System;
use ottla_connect_sdk::base::{masking, secrets};
use ottla_connect_sdk::clients::converters::{self, Context};
use ottla_connect_sdk::clients::egress_policy::Guard;
use tokio::runtime::{Builder, Runtime};

use super::Stop;

/// A backtest fails after waiting this long for one record's schemas.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl From<ConnectError> for Stop {
    fn from(error: ConnectError) -> Stop {
        Stop::Setup(secrets::hide_error(error).to_string())
    }
}

/// Must outlive the converters that it creates.
pub struct Converters {
    props: Props,
    context: Context,
    _runtime: Runtime,
}

impl Converters {
    pub fn new(keys: &Props) -> Result<Converters, Stop> {
        let mut keys = keys.clone();
        keys.retain(|key, _| key.contains(".converter"));
        let resolved = Providers::default().resolve(&keys, &System);
        let resolved = resolved.map_err(|mut problems| Stop::Setup(problems.remove(0).message))?;
        secrets::remember(&resolved);
        secrets::remember_parts(masking::literals(&keys).into_iter());
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        Ok(Converters {
            props: resolved.reveal().clone(),
            context: Context {
                owner: "backtest".into(),
                runtime: runtime.handle().clone(),
                guard: Guard::default(),
                retries: Default::default(),
            },
            _runtime: runtime,
        })
    }

    pub fn build(&self, key: &str) -> Result<Box<dyn Converter>, ConnectError> {
        converters::build(key, &self.props, &self.context)
    }
}

/// Repeats a conversion until its schemas have arrived.
pub fn awaiting<T>(mut convert: impl FnMut() -> Result<T, ConnectError>) -> Result<T, Stop> {
    let mut since = None;
    loop {
        match convert() {
            Ok(converted) => return Ok(converted),
            Err(_) if since.get_or_insert_with(Instant::now).elapsed() < WAIT_MAX => {}
            Err(cause) => {
                return Err(Stop::from(cause).within(format_args!("timed out after {WAIT_MAX:?}")));
            }
        }
    }
}
