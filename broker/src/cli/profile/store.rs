//! Profiles on disk: one client properties file each, in a directory that only the user can read.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ottla_admin::{Error, Result};
use ottla_connect_worker::masking;
use ottla_security::http::common::read_properties;

const EXTENSION: &str = ".properties";
const MAX_NAME_BYTES: usize = 64;

pub type Properties = BTreeMap<String, String>;

fn directory() -> Result<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    let base = base.ok_or_else(|| Error::invalid("profiles need HOME or XDG_CONFIG_HOME"))?;
    Ok(base.join("ottla/profiles"))
}

pub fn path(name: &str) -> Result<PathBuf> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric())
        || name.len() > MAX_NAME_BYTES
        || !name.bytes().all(is_legal)
    {
        return Err(Error::invalid(format!(
            "{name:?} is not a profile name. Use up to {MAX_NAME_BYTES} ASCII letters, digits, '.', '_' and '-', \
             and begin with a letter or a digit"
        )));
    }
    Ok(directory()?.join(format!("{name}{EXTENSION}")))
}

fn failure(name: &str, path: &Path, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::not_found(format!(
            "profile {name} does not exist. `ottla profile list` shows the profiles"
        )),
        io::ErrorKind::AlreadyExists => Error::conflict(format!(
            "profile {name} already exists. Edit {}, or delete the profile first",
            path.display()
        )),
        _ => Error::unavailable(format!("{}: {error}", path.display())),
    }
}

/// Refuses a file that other users can change, or whose secrets they can read.
pub fn read(name: &str) -> Result<Properties> {
    let path = path(name)?;
    let metadata = fs::metadata(&path).map_err(|error| failure(name, &path, error))?;
    let invalid = |reason: &str| Error::invalid(format!("{}: {reason}", path.display()));
    let properties = Properties::from_iter(read_properties(&path).map_err(|e| invalid(&e))?);
    let has_secret = properties
        .iter()
        .any(|(key, value)| masking::is_secret(key, value));
    match metadata.permissions().mode() {
        mode if has_secret && mode & 0o077 != 0 => Err(invalid(
            "it holds a secret, and other users have access to it. Run chmod 600 on it",
        )),
        mode if mode & 0o002 != 0 => Err(invalid("other users can change it. Run chmod 600 on it")),
        _ => Ok(properties),
    }
}

pub fn create(name: &str, properties: &Properties) -> Result<PathBuf> {
    let (path, directory) = (path(name)?, directory()?);
    let created = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory);
    created.map_err(|error| Error::unavailable(format!("{}: {error}", directory.display())))?;
    let lines = properties
        .iter()
        .map(|(key, value)| format!("{}={}\n", escape(key, "=: #!"), escape(value, "")));
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path);
    let mut file = file.map_err(|error| failure(name, &path, error))?;
    if let Err(error) = file.write_all(lines.collect::<String>().as_bytes()) {
        let _ = fs::remove_file(&path);
        return Err(failure(name, &path, error));
    }
    Ok(path)
}

/// As `java.util.Properties` writes it, so that Kafka's tools can read the file too.
fn escape(text: &str, special: &str) -> String {
    let mut escaped = String::new();
    for (index, c) in text.char_indices() {
        let is_edge = index == 0 || index + 1 == text.len();
        if c == '\\' || special.contains(c) {
            escaped.extend(['\\', c]);
        } else if c.is_ascii_graphic() || (c == ' ' && !is_edge) {
            escaped.push(c);
        } else {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(escaped, "\\u{unit:04x}");
            }
        }
    }
    escaped
}

pub fn delete(name: &str) -> Result<()> {
    let path = path(name)?;
    fs::remove_file(&path).map_err(|error| failure(name, &path, error))
}

/// In order.
pub fn names() -> Result<Vec<String>> {
    let directory = directory()?;
    let entries = match fs::read_dir(&directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => {
            entries.map_err(|e| Error::unavailable(format!("{}: {e}", directory.display())))?
        }
    };
    let name = |entry: fs::DirEntry| {
        Some(
            entry
                .file_name()
                .to_str()?
                .strip_suffix(EXTENSION)?
                .to_owned(),
        )
    };
    let mut names = Vec::from_iter(entries.flatten().filter_map(name));
    names.sort();
    Ok(names)
}
