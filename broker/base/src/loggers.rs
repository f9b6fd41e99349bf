//! Levels of the process's log, which may change while it runs (KIP-495). A logger is a module of the program, and has
//! the level of the longest name that it begins with, or that of `root`.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};

use crate::time::now_ms;

pub const ROOT: &str = "root";
const LEVELS: [&str; 6] = ["OFF", "ERROR", "WARN", "INFO", "DEBUG", "TRACE"];

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Logger {
    pub level: String,
    /// Milliseconds since 1970; `None` since the start.
    pub last_modified: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    #[error("invalid log level '{0}'.")]
    Unknown(String),
    #[error("failed to change the log level: {0}")]
    Fixed(String),
}

/// Takes levels as RUST_LOG has them.
type Apply = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

pub struct Loggers {
    /// What the log began with.
    begun: String,
    levels: Mutex<BTreeMap<String, Logger>>,
    apply: Apply,
}

static LOGGERS: OnceLock<Loggers> = OnceLock::new();

/// Those of the process, if it has a log.
pub fn loggers() -> Option<&'static Loggers> {
    LOGGERS.get()
}

/// To be called once, by whoever starts the log with these levels.
pub fn install(levels: &str, apply: Apply) {
    let _ = LOGGERS.set(Loggers::new(levels, apply));
}

fn known(level: &str) -> Option<String> {
    let level = level.trim().to_ascii_uppercase();
    LEVELS.contains(&level.as_str()).then_some(level)
}

impl Loggers {
    fn new(begun: &str, apply: Apply) -> Loggers {
        // What is said of spans and fields has no name here, and stays as it is.
        let levels = begun.split(',').filter_map(|directive| {
            let (name, level) = directive.split_once('=').unwrap_or((ROOT, directive));
            let level = known(level).filter(|_| !name.contains(['[', '{']))?;
            let last_modified = None;
            Some((
                name.trim().to_owned(),
                Logger {
                    level,
                    last_modified,
                },
            ))
        });
        Loggers {
            levels: Mutex::new(levels.collect()),
            begun: begun.to_owned(),
            apply,
        }
    }

    pub fn all(&self) -> BTreeMap<String, Logger> {
        self.levels
            .lock()
            .expect("no panic while it is held")
            .clone()
    }

    pub fn of(&self, name: &str) -> Option<Logger> {
        let all = self.all();
        let above = all
            .iter()
            .filter(|(above, _)| name.starts_with(above.as_str()));
        let nearest = above.max_by_key(|(above, _)| above.len());
        nearest.map(|(_, logger)| logger).or(all.get(ROOT)).cloned()
    }

    /// Changes the level of a logger and of all below it, and names those that had one.
    pub fn set(&self, name: &str, level: &str) -> Result<Vec<String>, LevelError> {
        let level = known(level).ok_or_else(|| LevelError::Unknown(level.to_owned()))?;
        let mut levels = self.levels.lock().expect("no panic while it is held");
        let mut changed = levels.clone();
        changed.entry(name.to_owned()).or_insert_with(|| Logger {
            level: String::new(),
            last_modified: None,
        });
        let mut names = Vec::new();
        for (below, logger) in &mut changed {
            if (name == ROOT || below.starts_with(name)) && logger.level != level {
                logger.level = level.clone();
                logger.last_modified = Some(now_ms());
                names.push(below.clone());
            }
        }
        let mut directives = self.begun.clone();
        for (name, logger) in &changed {
            match name.as_str() {
                ROOT => directives += &format!(",{}", logger.level),
                name => directives += &format!(",{name}={}", logger.level),
            }
        }
        (self.apply)(&directives).map_err(LevelError::Fixed)?;
        *levels = changed;
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_level_is_that_of_the_nearest_name_and_changes_with_all_below() {
        let applied = Arc::new(Mutex::new(String::new()));
        let seen = applied.clone();
        let apply = move |directives: &str| {
            *seen.lock().unwrap() = directives.to_owned();
            Ok(())
        };
        let begun = "info,a::b=error,[span]=trace";
        let loggers = Loggers::new(begun, Box::new(apply));
        let level = |name: &str| loggers.of(name).map(|l| l.level);
        assert_eq!(level("a::b::c"), Some("ERROR".into()));
        assert_eq!(level("a"), Some("INFO".into()));
        assert_eq!(
            loggers.set("a", "debug"),
            Ok(vec!["a".into(), "a::b".into()])
        );
        let expected = format!("{begun},a=DEBUG,a::b=DEBUG,INFO");
        assert_eq!(*applied.lock().unwrap(), expected);
        assert_eq!(level("a::b::c"), Some("DEBUG".into()));
        assert!(loggers.of("a").is_some_and(|l| l.last_modified.is_some()));
        assert!(loggers.of("x").is_some_and(|l| l.last_modified.is_none()));
        assert!(loggers.set("a", "loud").is_err());
    }
}
