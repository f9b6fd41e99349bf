//! A client of the AWS Glue Schema Registry.

mod history;

use ottla_connect::converter::registry::{Registered, Uuid};
use ottla_connect::error::ConnectError;
use ottla_schema::Format;
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde::Deserialize;
use serde_json::{Value, json};

use super::lookup::{Outage, Retrier};
use super::{Http, UNKNOWN};
use crate::clients::aws;
use crate::clients::http::{Cluster, Signer, typed};

pub struct Glue(Cluster);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SchemaVersion {
    schema_definition: String,
    data_format: String,
    version_number: i32,
    status: Option<String>,
}

impl Glue {
    pub fn new(http: &Http) -> Result<Glue, ConnectError> {
        let given = |key| http.settings.text(key).filter(|text| !text.is_empty());
        let region = match given("region") {
            Some(region) => Some(region.to_owned()),
            None => aws::default_region()?,
        };
        let region = region.ok_or_else(|| {
            ConnectError::config("region is not set, and the worker has no AWS_REGION")
        })?;
        if !region
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-')
        {
            return Err(ConnectError::config(
                "region may contain only letters, digits and -",
            ));
        }
        let mut credentials = aws::credentials(None, &region, &http.guard)?;
        if let Some(arn) = given("assumeRoleArn") {
            let role = aws::Role {
                // AWS's own example quotes it in a .properties file.
                arn: arn.trim_matches('"'),
                session_name: given("assumeRoleSessionName").unwrap_or_default(),
                external_id: "",
                duration_seconds: 3600,
                region: &region,
                endpoint: "",
            };
            credentials = aws::assume_role(&role, credentials, &http.guard)?;
        }
        let endpoint = match given("endpoint") {
            Some(endpoint) => endpoint.to_owned(),
            None => aws::endpoint("glue", &region)?,
        };
        let signer = Signer {
            credentials,
            service: "glue".into(),
            region,
        };
        http.cluster("endpoint", &endpoint, Some(signer)).map(Glue)
    }

    /// The schema, or why records cannot use it.
    pub async fn schema(&self, id: Uuid, retrier: &Retrier) -> Result<Registered, String> {
        let request = json!({"SchemaVersionId": id.to_string()});
        let found = retrier.run(|| self.get(&request)).await.ok_or(UNKNOWN)?;
        Ok(Registered {
            format: found
                .data_format
                .parse::<Format>()
                .map_err(|error| error.to_string())?,
            text: found.schema_definition,
            version: Some(found.version_number),
            ..Registered::default()
        })
    }

    async fn get(&self, request: &Value) -> Result<Option<SchemaVersion>, Outage> {
        let mut headers = typed("application/x-amz-json-1.1");
        headers.insert(
            "x-amz-target",
            HeaderValue::from_static("AWSGlue.GetSchemaVersion"),
        );
        let answer = self
            .0
            .send(Method::POST, "", headers, request.to_string().into())
            .await
            .map_err(Outage::new)?;
        let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let error_type = answer
            .headers
            .get("x-amzn-errortype")
            .and_then(|value| value.to_str().ok());
        if error_type
            .or(body["__type"].as_str())
            .is_some_and(|name| name.contains("EntityNotFoundException"))
        {
            return Ok(None);
        }
        serde_json::from_value(body)
            .map(Some)
            .map_err(|_| Outage::unexpected("GetSchemaVersion", &answer))
    }
}
