//! Sets and deletes SCRAM credentials (KIP-554). Each user of a request succeeds or fails alone.
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ottla_proto::metadata::records::{ScramCredential, ScramDecoyKey, ScramKeys, ScramMechanism};
use ottla_proto::metadata::{DISCONNECT_MECHANISM, Image, MetadataRecord, OTTLA_VERSION};
use thiserror::Error;
use uuid::Uuid;

use crate::{Controller, ControllerError, Decision, MetadataLog};

const ITERATIONS: RangeInclusive<u32> = 4096..=16384;

/// The messages are Kafka's where Kafka has the error.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum ScramError {
    /// DUPLICATE_RESOURCE
    #[error("A user credential cannot be altered twice in the same request")]
    Duplicate,
    /// UNSUPPORTED_VERSION
    #[error("SCRAM credentials need {OTTLA_VERSION} 1; raise it with kafka-features")]
    FeatureLevel,
    /// UNACCEPTABLE_CREDENTIAL
    #[error("Username must not be empty")]
    EmptyUser,
    /// UNSUPPORTED_SASL_MECHANISM
    #[error("Unknown SCRAM mechanism")]
    UnknownMechanism,
    /// UNACCEPTABLE_CREDENTIAL
    #[error("Too few iterations")]
    TooFewIterations,
    /// UNACCEPTABLE_CREDENTIAL
    #[error("Too many iterations")]
    TooManyIterations,
    /// UNACCEPTABLE_CREDENTIAL
    #[error("Salt and salted password must not be empty")]
    EmptySecret,
    /// RESOURCE_NOT_FOUND
    #[error("Attempt to delete a user credential that does not exist")]
    NotFound,
}

/// The result for each user.
pub type Reply = BTreeMap<String, Result<(), ScramError>>;

impl<L: MetadataLog> Controller<L> {
    /// A change without keys is a deletion. Deletions come first, as in Kafka's request.
    pub async fn alter_scram(&self, changes: &[ScramCredential]) -> Result<Reply, ControllerError> {
        self.run(|image, _| with_decoy_key(image, decide(image, changes)))
            .await
    }

    /// Stores `users` if the cluster [`needs_initial_users`], and says whether it did.
    pub async fn add_initial_users(
        &self,
        users: &[ScramCredential],
    ) -> Result<bool, ControllerError> {
        self.run(|image, _| with_decoy_key(image, decide_initial_users(image, users)))
            .await
    }
}

/// Adds the decoy key to the batch of the first credential, so that no node has a user without having the key.
fn with_decoy_key<R>(image: &Image, mut decision: Decision<R>) -> Decision<R> {
    if !decision.records.is_empty() && image.scram_decoy_key().is_none() {
        // 244 bits from the operating system's random source.
        let key = [Uuid::new_v4().into_bytes(), Uuid::new_v4().into_bytes()]
            .concat()
            .into();
        decision
            .records
            .insert(0, MetadataRecord::ScramDecoyKey(ScramDecoyKey { key }));
    }
    decision
}

/// True while the cluster can store credentials and has none.
pub fn needs_initial_users(image: &Image) -> bool {
    is_supported(image) && image.scram_users().next().is_none()
}

fn is_supported(image: &Image) -> bool {
    image.feature(OTTLA_VERSION) >= 1
}

fn decide_initial_users(image: &Image, users: &[ScramCredential]) -> Decision<bool> {
    if !needs_initial_users(image) {
        return Decision::reply(false);
    }
    let records = users
        .iter()
        .cloned()
        .map(MetadataRecord::ScramCredential)
        .collect();
    Decision {
        records,
        reply: true,
    }
}

pub fn decide(image: &Image, changes: &[ScramCredential]) -> Decision<Reply> {
    let mut reply = Reply::new();
    for change in changes {
        // A user may appear once, even with two mechanisms. The first error stands.
        let result = match reply.get(&change.user) {
            None => validate(image, change),
            Some(earlier) => earlier.and(Err(ScramError::Duplicate)),
        };
        reply.insert(change.user.clone(), result);
    }
    let accepted = changes.iter().filter(|change| reply[&change.user].is_ok());
    let record = |change: &ScramCredential| match is_disconnect(change) {
        true => image.disconnect_record(&change.user),
        false => MetadataRecord::ScramCredential(change.clone()),
    };
    let records = accepted.map(record).collect();
    Decision { records, reply }
}

fn is_disconnect(change: &ScramCredential) -> bool {
    change.mechanism == i32::from(DISCONNECT_MECHANISM) && change.keys.is_none()
}

fn validate(image: &Image, change: &ScramCredential) -> Result<(), ScramError> {
    if !is_supported(image) {
        return Err(ScramError::FeatureLevel);
    }
    if change.user.is_empty() {
        return Err(ScramError::EmptyUser);
    }
    // The user need not have a credential. Below level 2 the mechanism is unknown, as it is to older brokers.
    if is_disconnect(change) && image.feature(OTTLA_VERSION) >= 2 {
        return Ok(());
    }
    if change.mechanism() == ScramMechanism::Unspecified {
        return Err(ScramError::UnknownMechanism);
    }
    match &change.keys {
        None if image
            .scram_credential(&change.user, change.mechanism())
            .is_none() =>
        {
            Err(ScramError::NotFound)
        }
        Some(ScramKeys { iterations, .. }) if iterations < ITERATIONS.start() => {
            Err(ScramError::TooFewIterations)
        }
        Some(ScramKeys { iterations, .. }) if iterations > ITERATIONS.end() => {
            Err(ScramError::TooManyIterations)
        }
        Some(keys) if keys.salt.is_empty() || keys.stored_key.is_empty() => {
            Err(ScramError::EmptySecret)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ottla_proto::metadata::records::Feature;
    use ottla_proto::metadata::{replay_all, restore, snapshot};

    use super::ScramError::*;
    use super::*;
    use crate::bootstrap;

    fn change(user: &str, mechanism: i32, iterations: Option<u32>) -> ScramCredential {
        let keys = |iterations| ScramKeys {
            salt: "salt".into(),
            stored_key: "stored".into(),
            server_key: "server".into(),
            iterations,
        };
        ScramCredential {
            user: user.into(),
            mechanism,
            keys: iterations.map(keys),
        }
    }

    fn after(image: &Arc<Image>, records: &[MetadataRecord]) -> Arc<Image> {
        replay_all(image, image.applied_offset() + 1, records).unwrap()
    }

    fn new_cluster() -> Arc<Image> {
        after(
            &Arc::default(),
            &bootstrap::decide(&Image::default(), "c").records,
        )
    }

    #[test]
    fn each_user_succeeds_or_fails_alone() {
        let empty = new_cluster();
        let stored = ["deleted", "replaced"].map(|user| change(user, 1, Some(4096)));
        let image = after(&empty, &decide(&empty, &stored).records);
        let cases = [
            (change("deleted", 1, None), Ok(())),
            (change("replaced", 1, None), Err(Duplicate)),
            (change("absent", 1, None), Err(NotFound)),
            (change("absent", 1, Some(4096)), Err(NotFound)),
            (change("replaced", 2, Some(4096)), Err(Duplicate)),
            (change("", 9, Some(1)), Err(EmptyUser)),
            (change("md5", 9, Some(1)), Err(UnknownMechanism)),
            (change("few", 1, Some(4095)), Err(TooFewIterations)),
            (change("many", 2, Some(16385)), Err(TooManyIterations)),
            (change("new", 2, Some(16384)), Ok(())),
        ];
        let decision = decide(&image, &cases.clone().map(|(change, _)| change));
        for (change, result) in cases {
            assert_eq!(decision.reply[&change.user], result, "{}", change.user);
        }
        assert!(
            after(&image, &decision.records)
                .scram_users()
                .eq(["new", "replaced"])
        );
    }

    #[test]
    fn a_disconnect_concerns_earlier_connections_of_its_user() {
        let order = |user| [change(user, DISCONNECT_MECHANISM.into(), None)];
        let empty = new_cluster();
        let first = after(&empty, &decide(&empty, &order("bob")).records);
        let second = after(&first, &decide(&first, &order("ann")).records);
        let restored = restore(second.applied_offset(), &snapshot(&second)).unwrap();
        assert_eq!(restored, second);
        let ended = [&empty, &first, &second].map(|accepted_at| {
            ["ann", "bob", "eve"]
                .map(|user| restored.is_disconnected_since(user, accepted_at.last_disconnect()))
        });
        assert_eq!(
            ended,
            [[true, true, false], [true, false, false], [false; 3]]
        );

        let (name, level) = (OTTLA_VERSION.into(), 1);
        let old = after(&empty, &[MetadataRecord::Feature(Feature { name, level })]);
        let refused = Reply::from([("ann".into(), Err(UnknownMechanism))]);
        assert_eq!(decide(&old, &order("ann")), Decision::reply(refused));
    }

    #[test]
    fn nothing_is_stored_at_feature_level_0() {
        let users = [change("admin", 1, Some(4096))];
        let refused = Reply::from([("admin".into(), Err(FeatureLevel))]);
        assert_eq!(decide(&Image::default(), &users), Decision::reply(refused));
        assert_eq!(
            decide_initial_users(&Image::default(), &users),
            Decision::reply(false)
        );
    }

    #[test]
    fn initial_users_go_only_into_a_cluster_without_users() {
        let empty = new_cluster();
        let both = [
            change("admin", 1, Some(4096)),
            change("admin", 2, Some(4096)),
        ];
        let image = after(&empty, &decide_initial_users(&empty, &both).records);
        assert_eq!(image.scram_credentials("admin").count(), 2);
        let other = [change("other", 1, Some(4096))];
        assert_eq!(decide_initial_users(&image, &other), Decision::reply(false));
    }
}
