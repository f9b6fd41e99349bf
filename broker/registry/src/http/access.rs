//! Logins and permissions. A registration's permission depends on whether it changes anything, so a route table with
//! fixed permissions cannot check it.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use ottla_client::rights::RightsClient;
use ottla_security::Principal;
use ottla_security::acl::rights::{ENABLE, Rights};
use ottla_security::http::{Administration, Client, Outcome, Permission, Policy};

use crate::api::request::Request;
use crate::error::{Code, Result};
use crate::settings::Settings;

pub(super) struct Access {
    policy: Arc<Policy>,
    rights: Option<RightsClient>,
}

pub(super) struct Caller {
    /// `None` on a registry without logins.
    principal: Option<Principal>,
    address: IpAddr,
    /// The method and the path.
    request: String,
}

impl Access {
    pub(super) fn new(policy: Arc<Policy>, settings: &Settings) -> Access {
        if policy.requires_login() && !settings.applies_acls {
            tracing::warn!(
                "ACLs do not apply to the schema registry, so its users reach every subject. Set {ENABLE}=true in the \
                 file of ottla.registry.config; see docs/secure/teams.md"
            );
        }
        let client = || RightsClient::new(settings.servers.clone(), settings.security.clone());
        Access {
            policy,
            rights: settings.applies_acls.then(client),
        }
    }

    /// `None` if the registry does not apply ACLs.
    pub(super) async fn rights(&self, caller: &Caller) -> Result<Option<Rights>> {
        let Some(client) = &self.rights else {
            return Ok(None);
        };
        let user = caller
            .principal
            .clone()
            .unwrap_or_else(Principal::anonymous);
        let rights = client.of(&user, caller.address).await;
        rights.map(Some).map_err(|why| Code::NotReady.with(why))
    }

    /// Requires the permission, and the matching right on what the path names.
    pub(super) fn authorize(
        &self,
        caller: &Caller,
        method: &str,
        request: &Request,
        permission: Permission,
    ) -> Result<()> {
        self.require(caller, permission)?;
        request
            .authorize(method, permission == Permission::Administer)
            .inspect_err(|_| {
                let principal = caller
                    .principal
                    .clone()
                    .unwrap_or_else(Principal::anonymous);
                self.report(
                    caller,
                    Outcome::Denied {
                        principal,
                        permission,
                    },
                );
            })
    }

    /// Admits a caller who may read. A refusal may set `retry_seconds`.
    pub(super) async fn log_in(
        &self,
        head: &Parts,
        retry_seconds: &mut Option<u64>,
    ) -> Result<Caller> {
        let client: &Client = head.extensions.get().expect("the listener adds it");
        let request = format!("{:.16} {:.512}", head.method.as_str(), head.uri.path());
        let mut caller = Caller {
            principal: None,
            address: client.address,
            request,
        };
        if self.policy.requires_login() || client.certificate.is_some() {
            let authorization = head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
            let login = self
                .policy
                .log_in_from(client.address, authorization, client.certificate.as_ref())
                .await;
            let (principal, mechanism) = login.map_err(|refusal| {
                let code = match refusal.status {
                    StatusCode::UNAUTHORIZED => Code::Unauthorized,
                    StatusCode::TOO_MANY_REQUESTS => Code::TooManyRequests,
                    _ => Code::NotReady,
                };
                let error = code.with(refusal.advice().as_deref().unwrap_or("Unauthorized"));
                *retry_seconds = refusal.retry_seconds;
                self.report(&caller, Outcome::LoginFailed(refusal.failure));
                error
            })?;
            caller.principal = Some(principal.clone());
            self.report(
                &caller,
                Outcome::LoggedIn {
                    principal,
                    mechanism,
                },
            );
        }
        self.require(&caller, Permission::Read)?;
        client.admit();
        Ok(caller)
    }

    fn require(&self, caller: &Caller, permission: Permission) -> Result<()> {
        let Some(principal) = caller.principal.clone() else {
            return Ok(());
        };
        if self.policy.permits(&principal, permission) {
            return Ok(());
        }
        let error = Code::Forbidden.with(format!(
            "{principal} lacks the permission {}.",
            permission.name()
        ));
        self.report(
            caller,
            Outcome::Denied {
                principal,
                permission,
            },
        );
        Err(error)
    }

    pub(super) fn administration(&self, caller: Caller) -> Administration {
        let principal = caller.principal.unwrap_or_else(Principal::anonymous);
        Administration::new(
            self.policy.clone(),
            principal,
            caller.address,
            caller.request,
        )
    }

    fn report(&self, caller: &Caller, outcome: Outcome) {
        self.policy.report(caller.address, &caller.request, outcome);
    }
}
