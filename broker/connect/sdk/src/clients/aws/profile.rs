//! Credentials of a profile in the shared credentials file.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use super::checked;
use super::errors::AwsError;
use crate::base::system::read_text;

/// The file is read for each request, so renewed keys take effect at once.
#[derive(Debug, PartialEq, Eq)]
pub struct Profile {
    pub file: PathBuf,
    pub name: String,
}

#[async_trait]
impl CredentialProvider for Profile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let found = read_text(&self.file).and_then(|text| credential(&text, &self.name));
        let unusable = |why| AwsError::permanent(format!("{}: {why}", self.file.display()));
        Ok(Arc::new(found.map_err(unusable)?))
    }
}

fn credential(text: &str, profile: &str) -> Result<AwsCredential, String> {
    let section = format!("[{profile}]");
    let is_start = |line: &str| {
        let name = line.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        name.is_some_and(|(name, _)| name.trim() == profile)
    };
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let lines = lines.skip_while(|line| !is_start(line));
    let lines = lines.skip(1).take_while(|line| !line.starts_with('['));
    let pairs: Vec<_> = lines.filter_map(|line| line.split_once('=')).collect();
    let value = |key: &str| {
        let found = pairs
            .iter()
            .find(|(name, _)| name.trim().eq_ignore_ascii_case(key));
        // Credentials have no white space, so what follows it is a comment.
        found.and_then(|(_, value)| value.split_whitespace().next())
    };
    match (value("aws_access_key_id"), value("aws_secret_access_key")) {
        (Some(id), Some(secret)) => checked(id, secret, value("aws_session_token")),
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
        let typed =
            "\u{feff}[ a ] ; mine\r\nAWS_ACCESS_KEY_ID = b # old\r\naws_secret_access_key=c\r\n";
        assert_eq!(credential(typed, "a"), checked("b", "c", None));
        assert!(found("none").is_err() && found("other").is_err());
    }
}
