//! The presigned `kafka-cluster:Connect` request, in the two encodings that MSK takes.
//!
//! object_store's signer presigns only for S3, so this uses the one that the STS client brings.

use std::time::{Duration, SystemTime};

use aws_sdk_sts::config::Credentials;
use aws_sigv4::http_request::{
    SignableBody, SignableRequest, SignatureLocation, SigningParams, SigningSettings, sign,
};
use aws_sigv4::sign::v4;
use aws_smithy_runtime_api::client::identity::Identity;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use object_store::aws::AwsCredential;
use serde_json::{Map, Value};
use tracing::Dispatch;

use crate::clients::egress_policy::trace;

const SERVICE: &str = "kafka-cluster";
const ACTION: (&str, &str) = ("Action", "kafka-cluster:Connect");
const LIFETIME: Duration = Duration::from_secs(900);
const PAYLOAD_VERSION: &str = "2020_10_22";
const USER_AGENT: &str = concat!("ottla/", env!("CARGO_PKG_VERSION"));

type Query = Vec<(&'static str, String)>;

/// For OAUTHBEARER: the request's URL in base64url.
pub fn token(credential: &AwsCredential, region: &str) -> Result<String, String> {
    let host = format!("kafka.{region}.amazonaws.com");
    let query = presign(credential, &host, region)?;
    Ok(URL_SAFE_NO_PAD.encode(url(&host, &query)))
}

/// For AWS_MSK_IAM: the request's parameters in JSON.
pub fn payload(credential: &AwsCredential, host: &str, region: &str) -> Result<String, String> {
    let mut query = presign(credential, host, region)?;
    query.extend([("version", PAYLOAD_VERSION.into()), ("host", host.into())]);
    let fields = query
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), Value::String(value)));
    Ok(Value::Object(Map::from_iter(fields)).to_string())
}

fn url(host: &str, query: &Query) -> String {
    let mut encoded = form_urlencoded::Serializer::new(String::new());
    format!("https://{host}/?{}", encoded.extend_pairs(query).finish())
}

fn presign(credential: &AwsCredential, host: &str, region: &str) -> Result<Query, String> {
    let identity = Identity::from(Credentials::new(
        &credential.key_id,
        &credential.secret_key,
        credential.token.clone(),
        None,
        "ottla",
    ));
    let mut settings = SigningSettings::default();
    settings.signature_location = SignatureLocation::QueryParams;
    settings.expires_in = Some(LIFETIME);
    let params = v4::SigningParams::builder()
        .identity(&identity)
        .region(region)
        .name(SERVICE)
        .time(SystemTime::now())
        .settings(settings)
        .build();
    let params = SigningParams::from(params.map_err(|error| trace(&error))?);
    let mut query = vec![(ACTION.0, ACTION.1.to_owned())];
    let (address, headers) = (url(host, &query), std::iter::empty());
    let request = SignableRequest::new("GET", address, headers, SignableBody::empty());
    let request = request.map_err(|error| trace(&error))?;
    // The signer logs the session token at trace level.
    let signed = tracing::dispatcher::with_default(&Dispatch::none(), || sign(request, &params));
    let (instructions, _) = signed.map_err(|error| trace(&error))?.into_parts();
    let (_, added) = instructions.into_parts();
    query.extend(added.into_iter().map(|(name, value)| (name, value.into())));
    // AWS's libraries add it after signing too.
    query.push(("User-Agent", USER_AGENT.into()));
    Ok(query)
}
