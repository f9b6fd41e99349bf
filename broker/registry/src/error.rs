//! Errors of the REST API, with Confluent's codes.

use std::fmt::Display;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    BadRequest = 400,
    Unauthorized = 401,
    NoRoute = 404,
    MethodNotAllowed = 405,
    RequestTimeout = 408,
    Incompatible = 409,
    RequestTooLarge = 413,
    TooManyRequests = 429,
    Internal = 500,
    NotReady = 503,
    Forbidden = 40301,
    SubjectNotFound = 40401,
    VersionNotFound = 40402,
    SchemaNotFound = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    NoSubjectConfig = 40408,
    NoSubjectMode = 40409,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidConfig = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    InvalidSubject = 42208,
    SchemaTooLarge = 42209,
    Store = 50001,
    Timeout = 50002,
}

impl Code {
    pub fn with(self, message: impl Display) -> Error {
        Error {
            code: self,
            message: message.to_string(),
        }
    }

    pub fn status(self) -> u16 {
        match self as u16 {
            code @ ..1000 => code,
            code => code / 100,
        }
    }
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    pub message: String,
}

impl From<ottla_budget::Refusal> for Error {
    fn from(refusal: ottla_budget::Refusal) -> Error {
        match refusal.is_transient() {
            true => Code::NotReady.with(refusal),
            false => Code::SchemaTooLarge.with(refusal),
        }
    }
}

pub type Result<T> = std::result::Result<T, Error>;

pub fn invalid_schema(cause: impl Display) -> Error {
    Code::InvalidSchema.with(format!("Invalid schema: {cause}"))
}
