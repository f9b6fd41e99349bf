//! Who can log in to an HTTP listener, and what they may do.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::changes::ChangeLog;
use super::guesses::Guesses;
use super::hooks::Hooks;
use super::passwords::{PasswordFile, ReadProperties};
use super::report::{Observer, Outcome, Reporter};
use super::scram::{ScramLogins, Verdict};
use crate::sasl::oauth::Validator;
use crate::sasl::secrets_equal;
use crate::{Lookup, Principal, SettingsError};

/// Our keys for Bearer tokens, each with the broker key of the same meaning.
const OAUTH_KEYS: [(&str, &str); 5] = [
    ("oauth.jwks.url", "sasl.oauthbearer.jwks.endpoint.url"),
    ("oauth.issuer", "sasl.oauthbearer.expected.issuer"),
    ("oauth.audience", "sasl.oauthbearer.expected.audience"),
    ("oauth.user.claim", "sasl.oauthbearer.sub.claim.name"),
    ("oauth.issuers", "ottla.oauth.issuers"),
];
/// In a list of users: everybody who can log in.
const EVERYBODY: &str = "*";
/// A longer user name is truncated in logs.
const LOGGED_NAME_CHARS: usize = 256;
/// For checking a password, including the wait for other checks.
const CHECK_WAIT: Duration = Duration::from_secs(5);
/// A rejection takes at least this long, which hides that an unknown user needs no hashing.
const REJECTION_TIME: Duration = Duration::from_millis(50);

/// What a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// No login. For health probes only.
    Open,
    Read,
    /// Includes `Read`.
    Administer,
}

impl Permission {
    pub fn name(self) -> &'static str {
        match self {
            Permission::Open => "OPEN",
            Permission::Read => "READ",
            Permission::Administer => "ADMINISTER",
        }
    }
}

/// A failed login. It is for logs; the client learns nothing of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub user: Option<String>,
    pub mechanism: &'static str,
    pub cause: String,
}

impl Failure {
    pub(super) fn new(mechanism: &'static str, cause: impl ToString) -> Failure {
        Failure {
            user: None,
            mechanism,
            cause: cause.to_string(),
        }
    }
}

/// A failed login, and how to respond to it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Refusal {
    pub failure: Failure,
    /// 401; 429 after too many failures; 503 if the password could not be checked.
    pub status: StatusCode,
    /// With status 429 and 503: the value of `Retry-After`.
    pub retry_seconds: Option<u64>,
}

impl Refusal {
    /// For the client, unless the status is 401.
    pub fn advice(&self) -> Option<String> {
        let what = match self.status {
            StatusCode::TOO_MANY_REQUESTS => "Too many failed logins",
            _ => "The password cannot be checked now; see the server's log",
        };
        Some(format!("{what}. Try again in {} s.", self.retry_seconds?))
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        Refusal {
            failure,
            status: StatusCode::UNAUTHORIZED,
            retry_seconds: None,
        }
    }
}

/// The logins and permissions of a listener. Without any setting, everybody may do everything.
pub struct Policy {
    /// One user from the settings: name and password.
    user: Option<(String, String)>,
    files: Vec<Arc<PasswordFile>>,
    scram: Option<ScramLogins>,
    guesses: Guesses,
    tokens: Option<Validator>,
    requires_certificate: bool,
    administrators: Option<Vec<String>>,
    readers: Option<Vec<String>>,
    read: ReadProperties,
    pub(super) reporter: Reporter,
    pub(super) changes: Option<Arc<dyn ChangeLog>>,
}

impl Policy {
    /// Reads `username`, `password`, `password.file`, `scram.enable`, `oauth.*`, `admin.users` and `read.users`, each
    /// after `prefix`.
    pub fn new(
        prefix: &str,
        lookup: Lookup,
        read: ReadProperties,
    ) -> Result<Policy, SettingsError> {
        let raw = |key: &str| lookup(&format!("{prefix}{key}"));
        let get = |key: &str| {
            let value = raw(key).map(|value| value.trim().to_owned());
            value.filter(|value| !value.is_empty())
        };
        let user = match (get("username"), get("password")) {
            (Some(name), Some(password)) => Some((name, password)),
            // An empty password is usually a secret that was not filled in.
            (None, None) if raw("password").is_none() => None,
            _ => {
                return Err(SettingsError(format!(
                    "{prefix}username and {prefix}password must both be set, and not be empty"
                )));
            }
        };
        // Likewise, an empty path must not leave the listener open.
        if raw("password.file").is_some() && get("password.file").is_none() {
            return Err(SettingsError(format!(
                "{prefix}password.file is empty: set the file's path, or remove the key"
            )));
        }
        let scram = raw("scram.enable").map(|on| on.trim().to_ascii_lowercase().parse::<bool>());
        let scram = scram
            .transpose()
            .map_err(|_| SettingsError(format!("{prefix}scram.enable must be true or false")))?;
        let mut policy = Policy {
            user,
            files: Vec::new(),
            scram: scram.unwrap_or_default().then(ScramLogins::new),
            guesses: Guesses::default(),
            tokens: validator(prefix, &get)?,
            requires_certificate: false,
            administrators: raw("admin.users").as_deref().map(names),
            readers: raw("read.users").as_deref().map(names),
            read,
            reporter: Reporter::default(),
            changes: None,
        };
        if let Some(path) = get("password.file") {
            policy.add_password_file(&format!("{prefix}password.file"), Path::new(&path))?;
        }
        Ok(policy)
    }

    /// Lets the users of this file log in. `key` names the setting in an error.
    pub fn add_password_file(&mut self, key: &str, path: &Path) -> Result<(), SettingsError> {
        let file = PasswordFile::open(path, self.read);
        (self.files).push(file.map_err(|e| SettingsError(format!("{key}: {e}")))?);
        Ok(())
    }

    /// Requires a client certificate for every route that is not open, besides any other login.
    pub fn require_certificate(&mut self) {
        self.requires_certificate = true;
    }

    pub fn report_to(&mut self, observer: Observer) {
        self.reporter.observer = Some(observer);
    }

    /// Uses those of the hooks that are set.
    pub fn attach(&mut self, hooks: &Hooks) {
        let Hooks {
            observer,
            changes,
            users,
        } = hooks.clone();
        self.reporter.observer = observer.or(self.reporter.observer.take());
        self.changes = changes.or(self.changes.take());
        if let Some(scram) = &mut self.scram {
            scram.users = users.or(scram.users.take());
        }
    }

    /// Whether the policy needs [`Hooks::users`].
    pub fn takes_scram_users(&self) -> bool {
        self.scram.is_some()
    }

    /// Reports a login that a handler has checked itself. `request` is the method and the path.
    pub fn report(&self, address: IpAddr, request: &str, outcome: Outcome) {
        self.reporter.report(address, request, outcome);
    }

    /// Whether anonymous callers are refused.
    pub fn requires_login(&self) -> bool {
        self.takes_credentials() || self.requires_certificate || self.lists_users()
    }

    /// Whether callers log in with an `Authorization` header.
    pub fn takes_credentials(&self) -> bool {
        self.takes_passwords() || self.tokens.is_some()
    }

    fn takes_passwords(&self) -> bool {
        self.user.is_some() || !self.files.is_empty() || self.takes_scram_users()
    }

    pub(super) fn lists_users(&self) -> bool {
        self.administrators.is_some() || self.readers.is_some()
    }

    /// The values of `WWW-Authenticate`.
    pub(super) fn challenges(&self) -> impl Iterator<Item = &'static str> {
        let basic = r#"Basic realm="ottla", charset="UTF-8""#;
        let basic = self.takes_passwords().then_some(basic);
        let bearer = self.tokens.as_ref().map(|_| r#"Bearer realm="ottla""#);
        basic.into_iter().chain(bearer)
    }

    /// As [`Policy::log_in_from`], with one address for all callers.
    pub async fn log_in(
        &self,
        authorization: Option<&[u8]>,
        certificate: Option<&Principal>,
    ) -> Result<(Principal, &'static str), Failure> {
        let login = self.log_in_from(Ipv4Addr::UNSPECIFIED.into(), authorization, certificate);
        login.await.map_err(|refusal| refusal.failure)
    }

    /// The caller, and the mechanism by which it logged in.
    pub async fn log_in_from(
        &self,
        address: IpAddr,
        authorization: Option<&[u8]>,
        certificate: Option<&Principal>,
    ) -> Result<(Principal, &'static str), Refusal> {
        if self.requires_certificate && certificate.is_none() {
            return Err(Failure::new("SSL", "no client certificate").into());
        }
        let Some(header) = authorization.filter(|_| self.takes_credentials()) else {
            // Kafka Connect requires the password besides the certificate, so a certificate replaces it only for a
            // user who is listed by name.
            let lists = [&self.administrators, &self.readers];
            let is_named = |p: &Principal| lists.iter().any(|list| contains(list, p.name()));
            let principal = certificate.filter(|p| !self.takes_credentials() || is_named(p));
            let principal = principal.ok_or_else(|| Failure::new("NONE", "no credentials"))?;
            return Ok((principal.clone(), "SSL"));
        };
        match (Credentials::parse(header), &self.tokens) {
            (Some(Credentials::Basic { user, password }), _) => {
                self.check_password(address, &user, &password).await?;
                Ok((Principal::user(&user), "BASIC"))
            }
            (Some(Credentials::Bearer(token)), Some(tokens)) => {
                let token = tokens.check(token).await;
                let token = token.map_err(|error| Failure::new("BEARER", error.cause))?;
                Ok((Principal::user(&token.subject), "BEARER"))
            }
            _ => Err(Failure::new(
                "NONE",
                "the Authorization header is malformed, or its scheme is not enabled",
            )
            .into()),
        }
    }

    async fn check_password(
        &self,
        address: IpAddr,
        user: &str,
        password: &str,
    ) -> Result<(), Refusal> {
        let refusal = |status, retry_seconds, cause: &str| Refusal {
            failure: Failure {
                user: Some(user.chars().take(LOGGED_NAME_CHARS).collect()),
                ..Failure::new("BASIC", cause)
            },
            status,
            retry_seconds,
        };
        let began = Instant::now();
        let check = async {
            let attempt = self.guesses.begin(address, user, password).await?;
            let verdict = self.verdict(address, user, password).await;
            attempt.end(&verdict);
            Ok::<Verdict, Duration>(verdict)
        };
        let late = |_| {
            Ok(Verdict::Unavailable(
                "timed out checking the password".into(),
            ))
        };
        match timeout_at(began + CHECK_WAIT, check)
            .await
            .unwrap_or_else(late)
        {
            Ok(Verdict::Accepted) => Ok(()),
            Ok(Verdict::Rejected(cause)) => {
                sleep_until(began + REJECTION_TIME).await;
                Err(refusal(StatusCode::UNAUTHORIZED, None, &cause))
            }
            Ok(Verdict::Unavailable(cause)) => {
                Err(refusal(StatusCode::SERVICE_UNAVAILABLE, Some(1), &cause))
            }
            Err(wait) => Err(refusal(
                StatusCode::TOO_MANY_REQUESTS,
                Some(wait.as_secs() + 1),
                "too many failed logins",
            )),
        }
    }

    async fn verdict(&self, address: IpAddr, user: &str, password: &str) -> Verdict {
        let own = self.user.iter().filter(|(name, _)| name == user);
        let mut known: Vec<String> = own.map(|(_, password)| password.clone()).collect();
        for file in &self.files {
            known.extend(file.password_of(user).await);
        }
        // Java keeps the spaces at the end of a line, which the author of the file rarely means.
        let forms = known.iter().flat_map(|known| [known, known.trim_end()]);
        let mut forms = forms.filter(|form| !form.trim_end().is_empty());
        if forms.any(|form| secrets_equal(form.as_bytes(), password.as_bytes())) {
            return Verdict::Accepted;
        }
        match &self.scram {
            Some(scram) => scram.check(address, user, password).await,
            None if known.is_empty() => Verdict::Rejected("unknown user".into()),
            None => Verdict::Rejected("wrong password".into()),
        }
    }

    /// Whether a user who has logged in has the permission.
    pub fn permits(&self, principal: &Principal, permission: Permission) -> bool {
        let is_in = |list| contains(list, principal.name()) || contains(list, EVERYBODY);
        !self.lists_users()
            || is_in(&self.administrators)
            || permission != Permission::Administer && is_in(&self.readers)
    }
}

/// A list in the format of `super.users`, where the prefix `User:` is optional.
fn names(list: &str) -> Vec<String> {
    let names = list.split(';').map(str::trim).filter(|n| !n.is_empty());
    let names = names.map(|name| name.strip_prefix("User:").unwrap_or(name));
    names.map(str::to_owned).collect()
}

fn contains(list: &Option<Vec<String>>, name: &str) -> bool {
    list.iter().flatten().any(|listed| listed == name)
}

fn validator(prefix: &str, get: Lookup) -> Result<Option<Validator>, SettingsError> {
    if OAUTH_KEYS.iter().all(|(key, _)| get(key).is_none()) {
        return Ok(None);
    }
    // Without issuer and audience, a token for any other service would be accepted.
    if OAUTH_KEYS[..4].iter().any(|(key, _)| get(key).is_some())
        && let Some((key, _)) = OAUTH_KEYS[..3].iter().find(|(key, _)| get(key).is_none())
    {
        return Err(SettingsError(format!(
            "{prefix}{key} is required for Bearer tokens"
        )));
    }
    let lookup = |asked: &str| get(OAUTH_KEYS.iter().find(|(_, key)| *key == asked)?.0);
    let with_our_keys = |SettingsError(message)| {
        let rename = |message: String, (ours, theirs): &(&str, &str)| {
            message.replace(theirs, &format!("{prefix}{ours}"))
        };
        SettingsError(OAUTH_KEYS.iter().fold(message, rename))
    };
    Validator::new(&lookup).map(Some).map_err(with_our_keys)
}

/// The value of an `Authorization` header (RFC 7617 and RFC 6750).
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(super) enum Credentials<'a> {
    Basic { user: String, password: String },
    Bearer(&'a str),
}

impl Credentials<'_> {
    pub(super) fn parse(header: &[u8]) -> Option<Credentials<'_>> {
        let (scheme, value) = std::str::from_utf8(header).ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("Bearer") {
            return Some(Credentials::Bearer(value.trim()));
        }
        if !scheme.eq_ignore_ascii_case("Basic") {
            return None;
        }
        let text = String::from_utf8(STANDARD.decode(value.trim()).ok()?).ok()?;
        let (user, password) = text.split_once(':')?;
        Some(Credentials::Basic {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }
}
