use std::sync::Arc;

use ottla_proto::metadata::replay_all;

use super::*;
use crate::features;

const RATE: &str = "producer_byte_rate";

fn after(image: &Arc<Image>, records: &[MetadataRecord]) -> Arc<Image> {
    replay_all(image, image.applied_offset() + 1, records).unwrap()
}

fn upgraded() -> Arc<Image> {
    after(&Arc::default(), &[features::record(OTTLA_VERSION, 1)])
}

fn of_user(name: &str, changes: &[(&str, Option<f64>)]) -> Alteration {
    Alteration {
        entity: [(USER.to_owned(), Some(name.to_owned()))].into(),
        changes: Vec::from_iter(changes.iter().map(|(key, value)| (key.to_string(), *value))),
    }
}

fn request(alterations: &[Alteration]) -> AlterQuotas {
    AlterQuotas {
        alterations: alterations.to_vec(),
        validate_only: false,
    }
}

#[test]
fn only_changes_are_recorded() {
    let set = request(&[of_user("a", &[(RATE, Some(5.0)), ("unknown", None)])]);
    let records = decide(&upgraded(), &set).records;
    assert_eq!(records.len(), 1);
    let image = after(&upgraded(), &records);
    assert!(decide(&image, &set).records.is_empty());
    let remove = request(&[of_user("a", &[(RATE, None)])]);
    let image = after(&image, &decide(&image, &remove).records);
    assert!(image.client_quotas().is_empty());
}

#[test]
fn an_error_leaves_its_entity_unchanged_and_no_other() {
    let valid = [(RATE, Some(5.0))];
    let alterations = [
        of_user("a", &[valid[0], ("request_percentage", Some(f64::NAN))]),
        of_user("twice", &valid),
        of_user("b", &valid),
        of_user("twice", &valid),
        of_user(&"c".repeat(1 << 15), &valid),
    ];
    let Decision { records, reply } = decide(&upgraded(), &request(&alterations));
    let succeeded = Vec::from_iter(reply.iter().map(|(_, result)| result.is_ok()));
    assert_eq!(succeeded, [false, false, true, false]);
    let entity = parse(&alterations[2].entity).unwrap();
    assert_eq!(records, [entity.record(RATE, Some(5.0))]);
}

#[test]
fn a_cluster_that_may_contain_an_older_release_stores_no_quota() {
    let set = request(&[of_user("a", &[(RATE, Some(5.0))])]);
    let Decision { records, reply } = decide(&Image::default(), &set);
    assert_eq!((records.len(), &reply[0].1), (0, &Err(QuotaError::Level)));
}
