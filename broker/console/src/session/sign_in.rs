//! `/api/session`: GET describes the session, POST signs in, DELETE signs out.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode, header::SET_COOKIE};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Extension, Json, Router};
use ottla_client::rest_client::Credentials;
use ottla_security::http::{Client, Throttle};
use ottla_security::sasl::Mechanism;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::sleep;

use super::login::{Failure, Login, user_name};
use super::{Sessions, cookie};
use crate::error::ApiError;
use crate::settings::Settings;

const FORM_BYTES_MAX: usize = 64 << 10;
const LOGGED_CHARS: usize = 256;
/// These two limit all failed sign-ins together to 16 per second.
const CONCURRENT_ATTEMPTS: usize = 4;
const FAILURE_DELAY: Duration = Duration::from_millis(250);

#[derive(Clone)]
struct SignIn {
    sessions: Arc<Sessions>,
    attempts: Arc<Semaphore>,
    throttle: Arc<Mutex<Throttle>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Form {
    username: String,
    password: String,
    token: String,
}

#[derive(Serialize)]
struct Description {
    /// Whether the API can be used. Always true if users do not sign in.
    signed_in: bool,
    user: Option<String>,
    /// Empty if users do not sign in. OAUTHBEARER takes a token, the others a user name and a password.
    mechanisms: Vec<&'static str>,
    connect: bool,
    registry: bool,
    version: &'static str,
}

pub fn routes(sessions: Arc<Sessions>) -> Router {
    Router::new()
        .route("/session", get(current).post(sign_in).delete(sign_out))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .with_state(SignIn {
            sessions,
            attempts: Arc::new(Semaphore::new(CONCURRENT_ATTEMPTS)),
            throttle: Arc::default(),
        })
}

fn describe(settings: &Settings, login: Option<&Login>) -> Json<Description> {
    Json(Description {
        signed_in: login.is_some() || !settings.requires_sign_in(),
        user: login.and_then(Login::user),
        mechanisms: settings
            .mechanisms
            .iter()
            .map(|mechanism| mechanism.name())
            .collect(),
        connect: settings.connect.is_some(),
        registry: settings.registry.is_some(),
        version: env!("CARGO_PKG_VERSION"),
    })
}

async fn current(State(state): State<SignIn>, headers: HeaderMap) -> Json<Description> {
    let login = state.sessions.find(&headers).await;
    describe(&state.sessions.settings, login.as_deref())
}

async fn sign_in(
    State(state): State<SignIn>,
    Extension(client): Extension<Client>,
    headers: HeaderMap,
    Json(form): Json<Form>,
) -> Result<impl IntoResponse, ApiError> {
    let (credentials, sessions) = (form.credentials()?, state.sessions.clone());
    let permit = state.attempts.clone().acquire_owned().await;
    // In a task, so that a client cannot skip the count, the log or the delay by disconnecting.
    let attempt = tokio::spawn(async move {
        let outcome = state.attempt(client.address, credentials).await;
        if outcome.is_err() {
            sleep(FAILURE_DELAY).await;
        }
        drop(permit);
        outcome
    });
    let login = Arc::new(
        attempt
            .await
            .map_err(|error| ApiError::unavailable(error.to_string()))??,
    );
    if let Some(previous) = cookie::read(&headers) {
        sessions.end(previous, "signed in again");
    }
    let id = sessions.start(login.clone())?;
    let cookie = cookie::write(&headers, sessions.settings.scheme(), Some(&id));
    Ok((
        [(SET_COOKIE, cookie)],
        describe(&sessions.settings, Some(&login)),
    ))
}

async fn sign_out(State(state): State<SignIn>, headers: HeaderMap) -> impl IntoResponse {
    if let Some(id) = cookie::read(&headers) {
        state.sessions.end(id, "signed out");
    }
    let settings = &state.sessions.settings;
    let cookie = cookie::write(&headers, settings.scheme(), None);
    ([(SET_COOKIE, cookie)], describe(settings, None))
}

impl Form {
    fn credentials(self) -> Result<Credentials, ApiError> {
        let Form {
            username,
            password,
            token,
        } = self;
        let token = token.trim().trim_start_matches("Bearer ");
        // Control characters separate the fields of SASL messages.
        if [username.as_str(), token]
            .iter()
            .any(|text| text.contains(char::is_control))
            || password.contains('\0')
        {
            return Err(ApiError::invalid(
                "Remove line breaks and other control characters.",
            ));
        }
        match (username.is_empty(), password.is_empty(), token.is_empty()) {
            (false, false, true) => Ok(Credentials::Basic { username, password }),
            (true, true, false) => Ok(Credentials::Bearer(token.to_owned())),
            _ => Err(ApiError::invalid(
                "Enter a user name and a password, or a token.",
            )),
        }
    }
}

impl SignIn {
    async fn attempt(&self, address: IpAddr, credentials: Credentials) -> Result<Login, ApiError> {
        let user = format!("{:.LOGGED_CHARS$}", user_name(&credentials));
        let key = (address, user.clone());
        if let Some(wait) = self.throttle.lock().await.wait(&key) {
            tracing::warn!(%address, user, "sign-in throttled");
            let message = format!(
                "Too many failed sign-ins. Try again in {} s.",
                wait.as_secs() + 1
            );
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, message));
        }
        let settings = &self.sessions.settings;
        let is_token = matches!(credentials, Credentials::Bearer(_));
        let what = if is_token {
            "token"
        } else {
            "user name and password"
        };
        let mut causes = Vec::new();
        for &mechanism in &settings.mechanisms {
            if is_token != (mechanism == Mechanism::OAuthBearer) {
                continue;
            }
            let login = Login::new(settings, Some((mechanism, credentials.clone())));
            let login = login.map_err(ApiError::unavailable)?;
            match login.verify().await {
                Ok(()) => {
                    self.throttle.lock().await.succeeded(&key);
                    tracing::info!(%address, user, %mechanism, "signed in");
                    return Ok(login);
                }
                Err(Failure::Rejected(cause)) => causes.push(format!("{cause:.LOGGED_CHARS$}")),
                Err(Failure::Unreachable(cause)) => {
                    tracing::warn!(%address, user, cause, "cannot verify a sign-in");
                    return Err(ApiError::unavailable(
                        "The console cannot reach the cluster. Try again, or see the console's log.",
                    ));
                }
            }
        }
        if causes.is_empty() {
            return Err(ApiError::invalid(format!("This console takes no {what}.")));
        }
        self.throttle.lock().await.failed(&key);
        tracing::warn!(%address, user, ?causes, "sign-in failed");
        Err(ApiError::unauthenticated(format!(
            "The cluster did not accept this {what}."
        )))
    }
}
