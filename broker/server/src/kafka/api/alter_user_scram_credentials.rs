//! AlterUserScramCredentials v0 (KIP-554). The client sends salted passwords; only keys derived from them are stored.

use std::collections::BTreeSet;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;
use ottla_controller::scram::ScramError;
use ottla_proto::metadata::records::{ScramCredential, ScramKeys};
use ottla_security::sasl::scram::{Credential, Hash};
use ottla_node::security::credentials::stored_keys;

use super::RequestContext;
use super::errors::Refusal;
use crate::kafka::services::Services;

pub(super) async fn handle(
    services: &Services,
    _: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let derived = ottla_raft::off_reactor(move || Ok(changes(&request)));
    // It fails only while the process shuts down.
    let changes = derived.await.unwrap_or_default();
    match services.controller.alter_scram(&changes).await {
        Ok(reply) => {
            let results = reply.into_iter();
            response(
                results.map(|(user, result)| (user, result.map_err(|error| Refusal::from(&error)))),
            )
        }
        Err(error) => {
            let users: BTreeSet<String> = changes.into_iter().map(|change| change.user).collect();
            response(
                users
                    .into_iter()
                    .map(|user| (user, Err(Refusal::from(&error)))),
            )
        }
    }
}

fn changes(request: &AlterUserScramCredentialsRequest) -> Vec<ScramCredential> {
    let change = |user: &StrBytes, mechanism: i8, keys| ScramCredential {
        user: user.to_string(),
        mechanism: mechanism.into(),
        keys,
    };
    let deletions = request
        .deletions
        .iter()
        .map(|user| change(&user.name, user.mechanism, None));
    let upsertions = request
        .upsertions
        .iter()
        .map(|user| change(&user.name, user.mechanism, Some(keys(user))));
    deletions.chain(upsertions).collect()
}

/// The keys stay empty if they cannot be derived, and the controller names the reason.
fn keys(upsertion: &ScramCredentialUpsertion) -> ScramKeys {
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    match Hash::from_code(upsertion.mechanism) {
        Some(hash) if !upsertion.salted_password.is_empty() => stored_keys(Credential::new(
            hash,
            &upsertion.salted_password,
            upsertion.salt.to_vec(),
            iterations,
        )),
        _ => ScramKeys {
            iterations,
            ..ScramKeys::default()
        },
    }
}

impl From<&ScramError> for Refusal {
    fn from(error: &ScramError) -> Refusal {
        let code = match error {
            ScramError::Duplicate => ResponseError::DuplicateResource,
            ScramError::FeatureLevel => ResponseError::UnsupportedVersion,
            ScramError::UnknownMechanism => ResponseError::UnsupportedSaslMechanism,
            ScramError::NotFound => ResponseError::ResourceNotFound,
            ScramError::EmptyUser
            | ScramError::TooFewIterations
            | ScramError::TooManyIterations
            | ScramError::EmptySecret => ResponseError::UnacceptableCredential,
        };
        Refusal::new(code, error.to_string())
    }
}

fn response(
    results: impl IntoIterator<Item = (String, Result<(), Refusal>)>,
) -> AlterUserScramCredentialsResponse {
    let result = |(user, outcome): (String, Result<(), Refusal>)| {
        let result =
            AlterUserScramCredentialsResult::default().with_user(StrBytes::from_string(user));
        match outcome {
            Ok(()) => result.with_error_message(None),
            Err(refusal) => result
                .with_error_code(refusal.code)
                .with_error_message(refusal.text()),
        }
    };
    AlterUserScramCredentialsResponse::default()
        .with_results(results.into_iter().map(result).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{list, outcome, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(
        _: i16,
    ) -> BoxedStrategy<AlterUserScramCredentialsResponse> {
        let user = str_bytes().prop_map(|user| user.to_string());
        list((user, outcome(Just(())))).prop_map(response).boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: AlterUserScramCredentialsResponse,
    ) -> AlterUserScramCredentialsResponse {
        response
    }
}
