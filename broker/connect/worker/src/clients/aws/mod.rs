//! AWS credentials of a profile in the shared file: `~/.aws/credentials`, or AWS_SHARED_CREDENTIALS_FILE and AWS_PROFILE.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AwsCredential};

use crate::base::system::read_text;

/// With these the environment says where credentials come from.
const BY_ENVIRONMENT: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"];

/// The file is read for each request: whoever renews the keys in it need not tell.
#[derive(Debug)]
struct Profile {
    file: PathBuf,
    name: String,
}

#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", file.display())]
struct Unusable {
    file: PathBuf,
    why: String,
}

/// Credentials of the environment; if there are none, of the file; if there is none, of the machine.
pub fn chain(builder: AmazonS3Builder) -> AmazonS3Builder {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    if BY_ENVIRONMENT
        .into_iter()
        .any(|name| variable(name).is_some())
    {
        return builder;
    }
    let given = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let own = || Some(Path::new(&variable("HOME")?).join(".aws/credentials"));
    let Some(file) = given.or_else(own).filter(|file| file.exists()) else {
        return builder;
    };
    let name = std::env::var("AWS_PROFILE").unwrap_or_else(|_| "default".into());
    builder.with_credentials(Arc::new(Profile { file, name }))
}

#[async_trait]
impl CredentialProvider for Profile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let found = read_text(&self.file).and_then(|text| credential(&text, &self.name));
        let credential = found.map_err(|why| object_store::Error::Generic {
            store: "S3",
            source: Box::new(Unusable {
                file: self.file.clone(),
                why,
            }),
        })?;
        Ok(Arc::new(credential))
    }
}

fn credential(text: &str, profile: &str) -> Result<AwsCredential, String> {
    let section = format!("[{profile}]");
    let lines = text
        .lines()
        .map(str::trim)
        .skip_while(|line| *line != section);
    let lines = lines.skip(1).take_while(|line| !line.starts_with('['));
    let pairs: Vec<_> = lines.filter_map(|line| line.split_once('=')).collect();
    let value = |key: &str| {
        let found = pairs.iter().find(|(name, _)| name.trim() == key);
        found.map(|(_, value)| value.trim().to_owned())
    };
    match (value("aws_access_key_id"), value("aws_secret_access_key")) {
        (Some(key_id), Some(secret_key)) => Ok(AwsCredential {
            key_id,
            secret_key,
            token: value("aws_session_token"),
        }),
        _ => Err(format!(
            "{section} has no aws_access_key_id and aws_secret_access_key"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_found_among_others() {
        let text = "[default]\naws_access_key_id = a\naws_secret_access_key=b=\n\n# of the team\n[team]\n\
                    aws_access_key_id=c\naws_secret_access_key=d\naws_session_token=e\n[none]\nregion=x\n";
        let found = |profile| credential(text, profile).map(|c| (c.key_id, c.secret_key, c.token));
        assert_eq!(found("default"), Ok(("a".into(), "b=".into(), None)));
        assert_eq!(
            found("team"),
            Ok(("c".into(), "d".into(), Some("e".into())))
        );
        assert!(found("none").is_err() && found("other").is_err());
    }
}
