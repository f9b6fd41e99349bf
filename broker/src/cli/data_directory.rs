//! Chooses the data directory among `log.dirs`, and keeps two marker files.
//!
//! A broker uses one directory. The others get a file that says where the data is, so that the broker does not start
//! empty when the directory with its data is unmounted or dropped from the list.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ottla_node::base::identity::Identity;
use ottla_proto::config::ServerConfig;

/// In each unused directory; holds the path of the used one.
const UNUSED: &str = "ottla-data-is-elsewhere";
/// In the data directory of a sole voter that other brokers have joined.
const JOINED: &str = "ottla-has-other-brokers";

/// Sets `log_dir` and `has_joined_brokers` from what the directories hold. Writes nothing.
pub fn choose(config: &mut ServerConfig) -> Result<(), String> {
    config.log_dir = find(&config.log_dirs())?;
    config.has_joined_brokers = exists(&config.log_dir.join(JOINED))?;
    Ok(())
}

fn find(directories: &[PathBuf]) -> Result<PathBuf, String> {
    let mut with_data: Vec<&PathBuf> = Vec::new();
    for directory in directories {
        let has_data =
            exists(&directory.join("meta.properties"))? || exists(&Identity::database(directory))?;
        if has_data && !with_data.iter().any(|known| is_same(known, directory)) {
            with_data.push(directory);
        }
    }
    match with_data[..] {
        [] => {}
        [only] => return Ok(only.clone()),
        [first, second, ..] => {
            return Err(format!(
                "log.dirs: both {} and {} hold data, and a broker uses only one directory. List the one that has \
                 this broker's data",
                first.display(),
                second.display()
            ));
        }
    }
    for marker in directories.iter().map(|directory| directory.join(UNUSED)) {
        if exists(&marker)? {
            let used =
                fs::read_to_string(&marker).map_err(|e| format!("{}: {e}", marker.display()))?;
            return Err(format!(
                "log.dirs: this broker's data was in {}, and no listed directory holds it. Mount that directory and \
                 list it in log.dirs. To start without the data, delete {}",
                used.trim(),
                marker.display()
            ));
        }
    }
    Ok(directories[0].clone())
}

/// An unreadable directory is an error: it may be the one with the data.
fn exists(path: &Path) -> Result<bool, String> {
    match path.try_exists() {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
        result => result.map_err(|error| format!("log.dirs: {}: {error}", path.display())),
    }
}

fn is_same(a: &Path, b: &Path) -> bool {
    a == b || matches!((a.canonicalize(), b.canonicalize()), (Ok(a), Ok(b)) if a == b)
}

fn unused(config: &ServerConfig) -> Vec<PathBuf> {
    let mut directories = config.log_dirs();
    directories.retain(|directory| !is_same(directory, &config.log_dir));
    directories
}

/// Says which directories are used and which are not; `None` if there is only one.
pub fn usage_line(config: &ServerConfig) -> Option<String> {
    let unused: Vec<String> = unused(config)
        .iter()
        .map(|d| d.display().to_string())
        .collect();
    (!unused.is_empty()).then(|| {
        format!(
            "log.dirs: all data is stored in {}; not used: {}. To use several disks, put them under one file system",
            config.log_dir.display(),
            unused.join(", ")
        )
    })
}

/// Marks the unused directories, once the used one is this broker's.
pub fn mark_unused(config: &ServerConfig) {
    let used = std::path::absolute(&config.log_dir).unwrap_or_else(|_| config.log_dir.clone());
    for directory in unused(config) {
        if let Err(error) = write_marker(&directory, UNUSED, &format!("{}\n", used.display())) {
            tracing::warn!(directory = %directory.display(), %error, "failed to mark a directory of log.dirs as unused");
        }
    }
}

/// Records that this node is to start in cluster mode from now on.
pub fn mark_joined(directory: &Path) -> io::Result<()> {
    let text = "Other brokers have joined this controller, so it starts in cluster mode. Do not delete this file.\n";
    write_marker(directory, JOINED, text)
}

fn write_marker(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let mut file = fs::File::create(directory.join(name))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_with_the_data_is_found_or_the_start_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let [a, b, c] = ["a", "b", "c"].map(|name| root.path().join(name));
        let found = |list: &[&PathBuf]| find(&list.iter().copied().cloned().collect::<Vec<_>>());
        assert_eq!(found(&[&a, &b]), Ok(a.clone()));

        write_marker(&a, "meta.properties", "").unwrap();
        write_marker(&b, UNUSED, "/old/a\n").unwrap();
        assert_eq!(found(&[&c, &b, &a, &b.join("../a")]), Ok(a.clone()));
        assert!(found(&[&c, &b]).unwrap_err().contains("was in /old/a,"));

        fs::create_dir_all(Identity::database(&c)).unwrap();
        assert!(found(&[&a, &c]).unwrap_err().contains("both"));
    }
}
