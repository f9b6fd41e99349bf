//! Resolves the config providers of a connector file. Only the command line does: they read files and the environment.

use std::path::Path;

use ottla_connect::config::Props;
use ottla_connect::config::providers::{Lookup, Providers};
use ottla_connect_sdk::base::system::{System, read_text};

use super::Stop;

/// A relative path starts at the worker's directory, which a backtest does not know.
struct Near<'a>(&'a Path);

impl Lookup for Near<'_> {
    fn environment(&self, name: &str) -> Option<String> {
        System.environment(name)
    }

    /// Tries the current directory, then that of the connector file and its parent.
    fn file(&self, path: &str) -> Result<String, String> {
        let directory = self.0.parent().unwrap_or(self.0);
        let candidates = [
            path.into(),
            directory.join(path),
            directory.join("..").join(path),
        ];
        read_text(
            candidates
                .iter()
                .find(|path| path.exists())
                .unwrap_or(&candidates[0]),
        )
    }
}

/// Resolves the keys that define the rule. The others may need secrets that only the worker has.
pub fn resolve(keys: &mut Props, file: &Path) -> Result<(), Stop> {
    let mut used = keys.clone();
    used.retain(|key, _| {
        matches!(key.split('.').next(), Some("sql" | "topics")) && !key.contains(".converter")
    });
    let resolved = Providers::default().resolve(&used, &Near(file));
    let resolved = resolved.map_err(|mut problems| Stop::Setup(problems.remove(0).message))?;
    keys.extend(resolved.reveal().clone());
    match keys.get("sql").filter(|sql| sql.starts_with("${")) {
        Some(_) => Err(Stop::Setup(
            "sql: a backtest has only the config providers env, file and directory".to_owned(),
        )),
        None => Ok(()),
    }
}
