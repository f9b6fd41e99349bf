//! The sessions of signed-in users, and what ends them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::http::HeaderMap;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ottla_client::rest_client::Credentials;
use ottla_security::sasl::Mechanism;
use tokio::time::{Instant, sleep};

use super::cookie;
use super::login::{Failure, Login};
use super::quota::Quotas;
use crate::error::ApiError;
use crate::settings::Settings;

const SESSIONS_MAX: usize = 1000;
const SESSIONS_PER_USER_MAX: usize = 50;
/// How often a stream looks whether its session has ended.
const STREAM_POLL: Duration = Duration::from_secs(1);

pub struct Sessions {
    pub(super) settings: Arc<Settings>,
    pub(super) quotas: Quotas,
    /// Everybody's login if users do not sign in.
    shared: Option<Arc<Login>>,
    entries: Mutex<HashMap<String, Entry>>,
}

struct Entry {
    login: Arc<Login>,
    user: Option<String>,
    started_at: Instant,
    used_at: Instant,
    /// Held during a check, so that concurrent requests share it.
    checked_at: Arc<tokio::sync::Mutex<Instant>>,
}

impl Sessions {
    pub fn new(settings: Arc<Settings>) -> Result<Sessions, String> {
        // With sign-in, this login only finds errors in the client properties.
        let nobody = settings.requires_sign_in().then(|| {
            let (username, password) = Default::default();
            (Mechanism::Plain, Credentials::Basic { username, password })
        });
        let login = Login::new(&settings, nobody)?;
        Ok(Sessions {
            shared: (!settings.requires_sign_in()).then(|| Arc::new(login)),
            settings,
            quotas: Quotas::default(),
            entries: Mutex::default(),
        })
    }

    /// Starts a session for a verified login, and returns its id.
    pub(super) fn start(self: &Arc<Self>, login: Arc<Login>) -> Result<String, ApiError> {
        let (mut entries, user) = (self.entries(), login.user());
        let own = entries.iter().filter(|(_, entry)| entry.user == user);
        if own.clone().count() >= SESSIONS_PER_USER_MAX {
            let oldest = own
                .min_by_key(|(_, entry)| entry.used_at)
                .map(|(id, _)| id.clone());
            entries.remove(&oldest.expect("the user has sessions"));
            tracing::warn!(
                user,
                "ended the least recently used of {SESSIONS_PER_USER_MAX} sessions"
            );
        }
        if entries.len() >= SESSIONS_MAX {
            tracing::warn!(user, "refused a sign-in at {SESSIONS_MAX} sessions");
            return Err(ApiError::unavailable(format!(
                "The console has its maximum of {SESSIONS_MAX} sessions. Try again later."
            )));
        }
        let (id, now) = (
            URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>()),
            Instant::now(),
        );
        let checked_at = Arc::new(now.into());
        entries.insert(
            id.clone(),
            Entry {
                login,
                user,
                started_at: now,
                used_at: now,
                checked_at,
            },
        );
        tokio::spawn(self.clone().expire(id.clone()));
        Ok(id)
    }

    /// The login of a request. This counts as a use of its session.
    pub(super) async fn find(&self, request: &HeaderMap) -> Option<Arc<Login>> {
        if self.shared.is_some() {
            return self.shared.clone();
        }
        let id = cookie::read(request)?;
        let (login, checked_at) = self.entries().get_mut(id).map(|entry| {
            entry.used_at = Instant::now();
            (entry.login.clone(), entry.checked_at.clone())
        })?;
        let mut checked_at = checked_at.lock().await;
        if checked_at.elapsed() >= self.settings.check_interval {
            // An outage ends no session: that is when operators need the console.
            if let Err(Failure::Rejected(cause)) = login.verify().await {
                self.end(id, &cause);
            }
            *checked_at = Instant::now();
        }
        self.entries().contains_key(id).then_some(login)
    }

    /// Completes when the session of a request ends.
    pub(super) async fn ended(self: Arc<Self>, request: HeaderMap) {
        loop {
            sleep(STREAM_POLL).await;
            // In a task, because a stream that nobody reads is not polled and would hold up the session's check.
            let (sessions, request) = (self.clone(), request.clone());
            let found = tokio::spawn(async move { sessions.find(&request).await });
            if !matches!(found.await, Ok(Some(_))) {
                return;
            }
        }
    }

    pub(super) fn end(&self, id: &str, cause: &str) {
        if let Some(entry) = self.entries().remove(id) {
            tracing::info!(user = entry.user, cause, "session ended");
        }
    }

    async fn expire(self: Arc<Self>, id: String) {
        while let Some(left) = self.time_left(&id) {
            // Waking early frees this task soon after a sign-out.
            sleep(left.min(self.settings.check_interval)).await;
        }
        self.end(&id, "expired");
    }

    fn time_left(&self, id: &str) -> Option<Duration> {
        let entries = self.entries();
        let entry = entries.get(id)?;
        let idle_end = entry.used_at + self.settings.idle_timeout;
        let end = idle_end.min(entry.started_at + self.settings.lifetime);
        Some(end.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero())
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.entries.lock().expect("never poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::tests::{SASL, options};

    /// These sessions are never checked with a cluster.
    fn sessions() -> Arc<Sessions> {
        let settings = Settings::new(&options(SASL, "session.check.interval.ms=999999999"));
        Arc::new(Sessions::new(Arc::new(settings.unwrap())).unwrap())
    }

    /// The headers of the new session's requests.
    fn start(sessions: &Arc<Sessions>, user: &str) -> Result<HeaderMap, ApiError> {
        let credentials = Credentials::Basic {
            username: user.into(),
            password: "x".into(),
        };
        let login = Login::new(&sessions.settings, Some((Mechanism::Plain, credentials)));
        let id = sessions.start(Arc::new(login.unwrap()))?;
        let mut headers = HeaderMap::new();
        headers.insert("cookie", format!("ottla-session={id}").parse().unwrap());
        Ok(headers)
    }

    #[tokio::test(start_paused = true)]
    async fn sessions_end_when_idle_and_after_their_lifetime() {
        let sessions = sessions();
        let [busy, _idle] = ["ann", "bob"].map(|user| start(&sessions, user).unwrap());
        for minutes in (50..800).step_by(50) {
            sleep(Duration::from_mins(50)).await;
            assert_eq!(sessions.find(&busy).await.is_some(), minutes < 720);
            assert_eq!(sessions.entries().len() == 2, minutes < 60);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_limits_end_no_session_of_another_user() {
        let sessions = sessions();
        let [ann, bob] = ["ann", "bob"].map(|user| start(&sessions, user).unwrap());
        sleep(Duration::from_secs(1)).await;
        for _ in 0..SESSIONS_PER_USER_MAX {
            start(&sessions, "bob").unwrap();
        }
        for user in SESSIONS_PER_USER_MAX + 1..SESSIONS_MAX {
            start(&sessions, &user.to_string()).unwrap();
        }
        assert!(start(&sessions, "late").is_err());
        assert!(sessions.find(&bob).await.is_none());
        assert!(sessions.find(&ann).await.is_some());
    }
}
