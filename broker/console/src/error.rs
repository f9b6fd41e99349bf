//! The error of every API route: `{"kind", "message"}`.

use axum::Json;
use axum::body::to_bytes;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use ottla_admin::ErrorKind;
use ottla_client::rest_client::RestError;
use serde::Serialize;

const MESSAGE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Serialize)]
pub struct ApiError {
    #[serde(skip)]
    pub status: StatusCode,
    kind: ErrorKind,
    pub message: String,
}

pub type ApiResult<T> = Result<Json<T>, ApiError>;

impl ApiError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> ApiError {
        let kind = match status.as_u16() {
            401 => ErrorKind::Unauthenticated,
            403 => ErrorKind::Denied,
            404 => ErrorKind::NotFound,
            409 => ErrorKind::Conflict,
            429 | 500.. => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        };
        ApiError {
            status,
            kind,
            message: message.into(),
        }
    }

    pub fn invalid(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn unauthenticated(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::UNAUTHORIZED, message)
    }

    pub fn denied(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::FORBIDDEN, message)
    }

    pub fn not_found(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, message)
    }

    pub fn conflict(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::CONFLICT, message)
    }

    pub fn unavailable(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }
}

/// A login that another server rejects is `denied`. For the page, `unauthenticated` means that the session has ended,
/// which only the session's own check decides.
impl From<ottla_admin::Error> for ApiError {
    fn from(error: ottla_admin::Error) -> ApiError {
        let message = error.to_string();
        match error.kind {
            ErrorKind::Invalid => ApiError::invalid(message),
            ErrorKind::NotFound => ApiError::not_found(message),
            ErrorKind::Conflict => ApiError::conflict(message),
            ErrorKind::Unauthenticated | ErrorKind::Denied => ApiError::denied(message),
            ErrorKind::Unavailable => ApiError::unavailable(message),
        }
    }
}

impl From<RestError> for ApiError {
    fn from(error: RestError) -> ApiError {
        match error
            .status
            .and_then(|status| StatusCode::from_u16(status).ok())
        {
            Some(StatusCode::UNAUTHORIZED) => ApiError::denied(
                "This service rejected your credentials. Connect and the schema registry have their own users: \
                 ask an administrator to add you there with the same credentials.",
            ),
            Some(status) if status.is_client_error() => ApiError::new(status, error.message),
            _ => ApiError::unavailable(error.message),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}

/// Rewrites axum's plain-text errors, such as that for a malformed body.
pub async fn as_json(response: Response) -> Response {
    let status = response.status();
    let media_type = response.headers().get(header::CONTENT_TYPE);
    if !status.is_client_error() || media_type.is_some_and(|name| name == "application/json") {
        return response;
    }
    let message = match to_bytes(response.into_body(), MESSAGE_BYTES_MAX).await {
        Ok(text) if !text.is_empty() => String::from_utf8_lossy(&text).into_owned(),
        _ => status.to_string(),
    };
    ApiError::new(status, message).into_response()
}
