//! Reads the versions of a schema by its name. Like the converter, it needs only `glue:GetSchemaVersion`.

use ottla_connect::converter::registry::Registered;
use serde_json::{Value, json};

use super::{Glue, Retrier};

impl Glue {
    /// The available versions, oldest first. Glue also numbers those that it has refused or not yet checked.
    pub async fn history(
        &self,
        registry: &str,
        name: &str,
        retrier: &Retrier,
    ) -> Result<Vec<Registered>, String> {
        let get = |version: Value| async move {
            let request = json!({"SchemaId": {"RegistryName": registry, "SchemaName": name}, "SchemaVersionNumber": version});
            retrier.run(|| self.get(&request)).await
        };
        let latest = get(json!({"LatestVersion": true})).await;
        let mut history = Vec::new();
        for number in 1..=latest.map_or(0, |latest| latest.version_number) {
            let found = get(json!({"VersionNumber": number})).await;
            match found.filter(|found| found.status.as_ref().is_none_or(|s| s == "AVAILABLE")) {
                Some(found) if found.data_format != "AVRO" => {
                    return Err(format!("its format is {}, not AVRO", found.data_format));
                }
                Some(found) => history.push(Registered {
                    text: found.schema_definition,
                    ..Registered::default()
                }),
                None => {}
            }
        }
        Ok(history)
    }
}
