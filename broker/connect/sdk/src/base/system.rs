//! What the pure core leaves to the caller: the clock, files, the environment.

use std::ffi::OsString;
use std::path::Path;

pub use ottla_base::files::read_text;
pub use ottla_base::time::now_ms;
use ottla_connect::config::providers::Lookup;
use ottla_connect::config::worker;

/// The `CONNECT_*` variables of this process.
pub fn worker_variables() -> Vec<worker::Variable> {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    worker::environment(std::env::vars_os().map(|(name, value)| (text(name), text(value))))
}

/// Where config providers look.
pub struct System;

impl Lookup for System {
    fn environment(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn file(&self, path: &str) -> Result<String, String> {
        read_text(Path::new(path))
    }
}
