//! Lists the versions of a subject.

use bytes::Bytes;
use ottla_connect::converter::registry::Registered;
use reqwest::Method;

use super::{Confluent, Retrier, path_part};

impl Confluent {
    /// Oldest first. Includes soft-deleted versions, because records may still use them.
    pub async fn history(
        &self,
        subject: &str,
        retrier: &Retrier,
    ) -> Result<Vec<Registered>, String> {
        let base = format!("/subjects/{}/versions", path_part(subject));
        let list = format!("{base}?deleted=true");
        let versions = retrier.run(|| self.send::<Vec<i32>>(Method::GET, &list, Bytes::new()));
        let mut versions = versions.await.unwrap_or_default();
        versions.sort_unstable();
        let mut history = Vec::new();
        for version in versions {
            history.push(
                self.schema(&format!("{base}/{version}?deleted=true"), retrier)
                    .await?,
            );
        }
        Ok(history)
    }
}
