//! The shared config and credentials files.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use aws_config::profile::{Profile, ProfileSet};
pub use aws_runtime::env_config::file::EnvConfigFileKind as Kind;
use aws_runtime::env_config::file::EnvConfigFiles;
use aws_types::os_shim_internal::{Env, Fs};
use futures_util::FutureExt;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use super::errors::AwsError;
use super::{checked, without_logs};
use crate::base::system::read_text;
use crate::clients::egress_policy::{path_part, trace};

pub const KEY_ID: &str = "aws_access_key_id";

#[derive(Clone, Debug)]
pub struct File {
    pub path: PathBuf,
    pub kind: Kind,
}

/// The profiles of these files. A later file overrides an earlier one, and, as in boto3, one that cannot be opened is empty.
pub fn load(files: &[&File], selected: &str) -> Result<ProfileSet, String> {
    let mut contents = EnvConfigFiles::builder().with_contents(Kind::Config, "");
    let mut profiles = ProfileSet::default();
    // Each file is added in turn, so that an error names the right one.
    for file in files.iter().filter(|file| can_open(&file.path)) {
        let in_file = |why| format!("{}: {why}", file.path.display());
        let text = read_text(&file.path).map_err(in_file)?;
        contents = contents.with_contents(file.kind, normalize(&text, file.kind));
        let (fs, env, all) = (
            Fs::from_slice(&[]),
            Env::from_slice(&[]),
            contents.clone().build(),
        );
        let loading = aws_config::profile::load(&fs, &env, &all, Some(path_part(selected).into()));
        let loaded = without_logs(loading)
            .now_or_never()
            .expect("the files are in memory");
        profiles = loaded.map_err(|error| in_file(trace(&error)))?;
    }
    Ok(profiles)
}

fn can_open(path: &Path) -> bool {
    let error = match std::fs::File::open(path) {
        Ok(_) if path.is_dir() => ErrorKind::IsADirectory.into(),
        Ok(_) => return true,
        Err(error) => error,
    };
    if error.kind() != ErrorKind::NotFound {
        warn_once(format!("{}: {error}", path.display()));
    }
    false
}

/// The files are read for every task and every validation.
pub fn warn_once(problem: String) {
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if LOGGED
        .lock()
        .expect("never poisoned")
        .insert(problem.clone())
    {
        tracing::warn!("cannot use the AWS profiles in {problem}");
    }
}

pub fn find<'a>(profiles: &'a ProfileSet, name: &str) -> Option<&'a Profile> {
    profiles.get_profile(&path_part(name))
}

/// Rewrites what boto3 accepts and aws-config does not: indentation, `key: value`, and any character in a profile's name.
fn normalize(text: &str, kind: Kind) -> String {
    let is_config = matches!(kind, Kind::Config);
    let mut key_indent = usize::MAX;
    let lines = text.trim_start_matches('\u{feff}').lines().map(|line| {
        let (indent, line) = (line.len() - line.trim_start().len(), line.trim());
        if line.is_empty() || line.starts_with(['#', ';']) {
            return String::new();
        }
        // In the credentials file, an indented key or section is a stray space and not a continuation line.
        let is_entry = line.starts_with('[') || line.to_ascii_lowercase().starts_with("aws_");
        if indent > key_indent && (is_config || !is_entry) {
            return format!(" {line}");
        }
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            key_indent = usize::MAX;
            return match name.trim().strip_prefix("profile ") {
                _ if !is_config => format!("[{}]", path_part(name.trim())),
                Some(name) => format!(
                    "[profile {}]",
                    path_part(name.trim_matches([' ', '"', '\'']))
                ),
                None => format!("[{name}]"),
            };
        }
        key_indent = indent;
        match line.split_once(['=', ':']) {
            Some((key, value)) => format!("{key}={value}"),
            None => line.to_owned(),
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// A profile's keys. The file is read for each request, so renewed keys take effect at once.
#[derive(Debug)]
pub struct Keys {
    pub file: File,
    pub profile: String,
}

impl Keys {
    fn read(&self) -> Result<AwsCredential, String> {
        let profiles = load(&[&self.file], &self.profile)?;
        // Credentials have no white space, so what follows it is a comment.
        let value = |key| profiles.get(key)?.split_whitespace().next();
        let token = value("aws_security_token").or(value("aws_session_token"));
        match (value(KEY_ID), value("aws_secret_access_key")) {
            (Some(id), Some(secret)) => checked(id, secret, token),
            _ => Err(format!(
                "{}: profile {} needs both {KEY_ID} and aws_secret_access_key",
                self.file.path.display(),
                self.profile
            )),
        }
    }
}

#[async_trait]
impl CredentialProvider for Keys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Ok(Arc::new(self.read().map_err(AwsError::permanent)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_found_among_others_and_read_again() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let file = File {
            path: path.path().into(),
            kind: Kind::Credentials,
        };
        let keys = |profile: &str| Keys {
            file: file.clone(),
            profile: profile.into(),
        };
        let text = "[default]\naws_access_key_id = a\naws_secret_access_key=b=\n\n# of the team\n[team]\n\
                    aws_access_key_id=c\naws_secret_access_key=d\naws_session_token=e\n[none]\nregion=x\n";
        std::fs::write(&path, text).unwrap();
        let team = keys("team");
        assert_eq!(keys("default").read(), checked("a", "b=", None));
        assert_eq!(team.read(), checked("c", "d", Some("e")));
        assert!(keys("none").read().is_err() && keys("other").read().is_err());
        let typed = "\u{feff}[ team ] ; mine\r\nAWS_ACCESS_KEY_ID = b # old\r\n aws_secret_access_key=c\r\n";
        std::fs::write(&path, typed).unwrap();
        assert_eq!(team.read(), checked("b", "c", None));
    }
}
