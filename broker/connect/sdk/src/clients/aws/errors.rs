//! Tells permanent errors from transient ones.
//!
//! object_store does not expose the status or the error code of most failed requests, so [`AwsConnector`] reads the
//! response first and puts an [`AwsError`] among the error's causes.

use std::error::Error;

use async_trait::async_trait;
use futures_util::StreamExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use ottla_client::http::Failed;
use reqwest::{Method, StatusCode};

use crate::clients::egress_policy::{Guard, GuardedClient, is_refused, trace};
use crate::clients::proxy::{LOGIN_REQUIRED, explain};

/// More of an error or of a credentials response is not read.
const BODY_BYTES_MAX: usize = 64 << 10;
pub const MESSAGE_CHARS_MAX: usize = 500;
/// Error codes of 4xx responses that a retry may fix.
const TRANSIENT_CODES: &[&str] = &[
    "BadDigest",
    "IDPCommunicationError",
    "IncompleteBody",
    "KMS.ThrottlingException",
    "KMSThrottling",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "SlowDown",
    "Throttled",
    "Throttling",
    "ThrottlingException",
    "XAmzContentSHA256Mismatch",
];
/// Error codes of 409 responses that are not about a concurrent or earlier upload.
const PERMANENT_CONFLICTS: &[&str] = &[
    "InvalidBucketState",
    "ExistingObjectIsDirectory",
    "ExistingObjectIsFile",
];

/// A request that was rejected, or not sent for lack of credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct AwsError {
    pub message: String,
    pub permanent: bool,
    /// The credentials or their permissions were rejected.
    pub is_denial: bool,
}

impl AwsError {
    pub fn permanent(message: impl Into<String>) -> AwsError {
        AwsError {
            message: message.into(),
            permanent: true,
            is_denial: false,
        }
    }

    pub fn transient(message: impl Into<String>) -> AwsError {
        AwsError {
            permanent: false,
            ..AwsError::permanent(message)
        }
    }

    pub fn from_cause(error: &(dyn Error + 'static)) -> AwsError {
        cause::<AwsError>(error).cloned().unwrap_or_else(|| {
            let message = explain(&trace(error));
            let is_denial = message.ends_with(LOGIN_REQUIRED);
            AwsError {
                message,
                permanent: is_denial || is_refused(error),
                is_denial,
            }
        })
    }

    /// Quotes only the code and the message: S3 echoes session tokens in other elements.
    fn from_response(status: StatusCode, body: &str, bucket_region: Option<&str>) -> AwsError {
        let json: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
        let field = |name: &str| {
            let in_json = || {
                json.get(name)
                    .or_else(|| json.get(name.to_lowercase()))?
                    .as_str()
            };
            element(body, name).or_else(in_json)
        };
        let code = field("Code");
        let mut message = format!("HTTP {status}");
        for text in [code, field("Message")].into_iter().flatten() {
            message += ": ";
            message.extend(text.chars().take(MESSAGE_CHARS_MAX));
        }
        let wrong_region = status.is_redirection() || code == Some("AuthorizationHeaderMalformed");
        if wrong_region {
            message += &match bucket_region {
                Some(region) => format!(" (the bucket is in region {region})"),
                None => " (check the region and the endpoint)".to_owned(),
            };
        }
        AwsError {
            message,
            permanent: !is_transient(status.as_u16(), code.unwrap_or_default()),
            is_denial: is_denial(status.as_u16(), code.unwrap_or_default()),
        }
    }
}

impl From<AwsError> for Failed {
    fn from(error: AwsError) -> Failed {
        Failed {
            permanent: error.permanent,
            ..Failed::new(error.message)
        }
    }
}

impl From<AwsError> for object_store::Error {
    fn from(error: AwsError) -> object_store::Error {
        object_store::Error::Generic {
            store: "AWS",
            source: Box::new(error),
        }
    }
}

fn cause<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    std::iter::successors(Some(error), |&e| e.source()).find_map(|e| e.downcast_ref())
}

/// Whether a retry may fix a response with this HTTP status and error code.
pub fn is_transient(status: u16, code: &str) -> bool {
    matches!(status, 408 | 429 | 500 | 502..) || TRANSIENT_CODES.contains(&code)
}

/// Whether a response with this HTTP status and error code rejects the credentials or their permissions.
pub fn is_denial(status: u16, code: &str) -> bool {
    // Services qualify the code, as in `KMSAccessDenied` and `AccessDeniedException`.
    let is_denied = code == "AuthorizationError" || code.contains("AccessDenied");
    (matches!(status, 401 | 403 | 407) || is_denied) && !is_transient(status, code)
}

/// [`is_denial`] for the error of a request, or of getting credentials.
pub fn is_denied(error: &object_store::Error) -> bool {
    use object_store::Error::{PermissionDenied, Unauthenticated};
    matches!(error, PermissionDenied { .. } | Unauthenticated { .. })
        || cause::<AwsError>(error).is_some_and(|error| error.is_denial)
}

/// Whether no retry can fix the error of a request, or of getting credentials.
pub fn is_permanent(error: &object_store::Error) -> bool {
    use object_store::Error::{
        NotFound, NotImplemented, NotSupported, PermissionDenied, Unauthenticated,
    };
    matches!(
        error,
        NotFound { .. }
            | NotImplemented { .. }
            | NotSupported { .. }
            | PermissionDenied { .. }
            | Unauthenticated { .. }
    ) || AwsError::from_cause(error).permanent
}

/// Whether the failed request certainly changed nothing. After a timeout or a server error, it may have.
pub fn had_no_effect(error: &object_store::Error) -> bool {
    use object_store::Error::{AlreadyExists, Precondition};
    matches!(error, AlreadyExists { .. } | Precondition { .. })
        || is_permanent(error)
        || cause::<AwsError>(error).is_some()
        || cause::<HttpError>(error).is_some_and(|e| e.kind() == HttpErrorKind::Connect)
}

/// The text of the first XML element of this name.
pub fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once(&format!("</{name}>"))?;
    Some(text.trim())
}

/// The body of a successful response.
pub async fn send(client: &HttpClient, request: HttpRequest) -> Result<String, AwsError> {
    let read = async { text(client.execute(request).await?.into_body()).await };
    read.await.map_err(|e| AwsError::from_cause(&e))
}

async fn text(body: HttpResponseBody) -> Result<String, HttpError> {
    let (mut pieces, mut bytes) = (body.bytes_stream(), Vec::new());
    while bytes.len() < BODY_BYTES_MAX
        && let Some(piece) = pieces.next().await
    {
        bytes.extend_from_slice(&piece?);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[derive(Clone, Copy, Debug)]
pub enum Service {
    S3,
    Credentials,
}

impl Service {
    /// Whether object_store itself acts on this status.
    fn is_handled(self, method: &Method, status: StatusCode) -> bool {
        match (self, status.as_u16()) {
            (_, 200..300) | (Service::S3, 304 | 412 | 500 | 502..) => true,
            (Service::S3, 401 | 403 | 404 | 408 | 429) => method != Method::PUT,
            // It falls back to version 1 of the instance metadata service, if so configured.
            (Service::Credentials, 403) => method == Method::PUT,
            _ => false,
        }
    }
}

/// Makes clients that obey the egress policy and report rejected requests as [`AwsError`].
#[derive(Debug)]
pub struct AwsConnector(pub Guard, pub Service);

impl AwsConnector {
    pub(super) fn client(&self) -> HttpClient {
        HttpClient::new(Classifying(GuardedClient::new(self.0.clone()), self.1))
    }
}

impl HttpConnector for AwsConnector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.client())
    }
}

#[derive(Debug)]
struct Classifying(GuardedClient, Service);

#[async_trait]
impl HttpService for Classifying {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let method = request.method().clone();
        let response = self.0.call(request).await?;
        let status = response.status();
        if self.1.is_handled(&method, status) {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = match status {
            // A proxy may reset the connection after this status.
            StatusCode::PROXY_AUTHENTICATION_REQUIRED => String::new(),
            _ => text(body).await?,
        };
        let code = element(&body, "Code").unwrap_or_default();
        if status == StatusCode::CONFLICT && !PERMANENT_CONFLICTS.contains(&code) {
            return Ok(HttpResponse::from_parts(head, body.into()));
        }
        let region = head
            .headers
            .get("x-amz-bucket-region")
            .and_then(|region| region.to_str().ok());
        let error = AwsError::from_response(status, &body, region);
        Err(HttpError::new(HttpErrorKind::Unknown, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_and_the_code_decide_whether_a_response_is_a_denial() {
        for (status, code, expected) in [
            (403, "AccessDenied", true),
            (403, "", true),
            (401, "", true),
            (400, "KMS.AccessDeniedException", true),
            (403, "RequestThrottled", false),
            (404, "NoSuchBucket", false),
            (400, "InvalidBucketName", false),
        ] {
            let body =
                format!("<Code>{code}</Code><Message>bucket accessdenied: HTTP 403</Message>");
            let status = StatusCode::from_u16(status).unwrap();
            let error = object_store::Error::from(AwsError::from_response(status, &body, None));
            assert_eq!(is_denied(&error), expected, "{status} {code}");
        }
    }
}
