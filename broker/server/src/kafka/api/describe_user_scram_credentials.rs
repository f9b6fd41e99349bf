//! DescribeUserScramCredentials v0 (KIP-554): mechanisms and iteration counts, never salts or keys.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;
use ottla_proto::metadata::Image;

use super::RequestContext;
use super::errors::Refusal;
use crate::kafka::services::Services;

/// A user's mechanisms with their iteration counts.
type Described = Result<Vec<(i8, i32)>, Refusal>;

pub(super) async fn handle(
    services: &Services,
    _: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let image = services.metadata.current();
    let mut mentions: BTreeMap<&str, usize> = BTreeMap::new();
    for user in request.users.iter().flatten() {
        *mentions.entry(user.name.as_str()).or_default() += 1;
    }
    if mentions.is_empty() {
        mentions.extend(image.scram_users().map(|user| (user, 1)));
    }
    response(mentions.into_iter().map(|(user, count)| {
        (
            StrBytes::from_string(user.to_owned()),
            describe(&image, user, count),
        )
    }))
}

fn describe(image: &Image, user: &str, mentions: usize) -> Described {
    if mentions > 1 {
        let message = format!(
            "Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
        );
        return Err(Refusal::new(ResponseError::DuplicateResource, message));
    }
    let credentials = image.scram_credentials(user);
    let credentials: Vec<_> = credentials
        .map(|(mechanism, keys)| (mechanism as i8, keys.iterations as i32))
        .collect();
    if credentials.is_empty() {
        let message = format!("Attempt to describe a user credential that does not exist: {user}");
        return Err(Refusal::new(ResponseError::ResourceNotFound, message));
    }
    Ok(credentials)
}

fn response(
    users: impl IntoIterator<Item = (StrBytes, Described)>,
) -> DescribeUserScramCredentialsResponse {
    let info = |(mechanism, iterations)| {
        CredentialInfo::default()
            .with_mechanism(mechanism)
            .with_iterations(iterations)
    };
    let result = |(user, described): (StrBytes, Described)| {
        let result = DescribeUserScramCredentialsResult::default().with_user(user);
        match described {
            Ok(credentials) => result
                .with_error_message(None)
                .with_credential_infos(credentials.into_iter().map(info).collect()),
            Err(refusal) => result
                .with_error_code(refusal.code)
                .with_error_message(refusal.text()),
        }
    };
    DescribeUserScramCredentialsResponse::default()
        .with_error_message(None)
        .with_results(users.into_iter().map(result).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::responses::{list, outcome, str_bytes};
    use super::*;

    pub(in crate::kafka::api) fn responses(
        _: i16,
    ) -> BoxedStrategy<DescribeUserScramCredentialsResponse> {
        list((str_bytes(), outcome(list(any::<(i8, i32)>()))))
            .prop_map(response)
            .boxed()
    }

    pub(in crate::kafka::api) fn as_of(
        _: i16,
        response: DescribeUserScramCredentialsResponse,
    ) -> DescribeUserScramCredentialsResponse {
        response
    }
}
