use ottla_proto::metadata::MetadataRecord;

use super::*;
use crate::MemoryLog;
use crate::tests::{ClusterImage, server};

const TOPIC: i8 = 2;
const READ: i8 = 3;

fn binding(name: &str, pattern_type: i8, permission_type: i8) -> Binding {
    Binding {
        resource_type: TOPIC,
        resource_name: Some(name.to_owned()),
        pattern_type,
        principal: Some("User:alice".to_owned()),
        host: Some("*".to_owned()),
        operation: READ,
        permission_type,
    }
}

fn everything() -> Binding {
    Binding {
        resource_type: ANY,
        pattern_type: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Binding::default()
    }
}

#[test]
fn level_0_refuses_creation_and_names_the_command() {
    let image = ClusterImage::default().image();
    let decision = create(&image, &[binding("a", LITERAL, ALLOW)]);
    assert_eq!(decision, Decision::reply(Err(AclError::Level(1))));
    let message = AclError::Level(1).to_string();
    assert!(message.ends_with("--feature ottla.version=1"), "{message}");
    let decision = delete(&image, &[everything()]);
    assert_eq!(decision, Decision::reply(Ok(vec![Ok(Vec::new())])));
}

#[test]
fn duplicates_are_written_once() {
    let mut cluster = ClusterImage::default();
    cluster.raise_level();
    let twice = [binding("a", LITERAL, ALLOW), binding("a", LITERAL, ALLOW)];
    for expected in [1, 0] {
        let decision = create(&cluster.image(), &twice);
        assert_eq!(decision.records.len(), expected);
        assert_eq!(cluster.apply(decision), Ok(vec![Ok(()), Ok(())]));
    }
    let decision = delete(&cluster.image(), &twice);
    assert_eq!(decision.records.len(), 1);
    let results = cluster.apply(decision).unwrap();
    assert!(results.into_iter().all(|acls| acls.unwrap().len() == 1));
}

#[test]
fn overlapping_filters_cannot_inflate_the_response() {
    let mut cluster = ClusterImage::default();
    cluster.raise_level();
    let acls: Vec<_> = (0..100)
        .map(|n| binding(&n.to_string(), LITERAL, ALLOW))
        .collect();
    cluster.apply(create(&cluster.image(), &acls)).unwrap();
    let filters = vec![everything(); ACL_FILTER_MATCHES / acls.len() + 1];
    let decision = delete(&cluster.image(), &filters);
    assert_eq!(decision, Decision::reply(Err(AclError::TooManyMatches)));
}

#[tokio::test]
async fn a_large_request_takes_several_batches_and_denies_first() {
    let log = MemoryLog::default();
    let controller = Controller::new(log.clone(), server(&[]));
    controller.bootstrap("c").await.unwrap().unwrap();
    let acl = |n: usize| binding(&format!("{n:0100}"), PREFIXED, [ALLOW, DENY][n % 2]);
    let acls: Vec<_> = (0..=ACLS_PER_REQUEST).map(acl).collect();
    let reply = controller.create_acls(&acls).await.unwrap();
    assert_eq!(reply, Err(AclError::TooManyCreated));
    let allow_flags = |removed| -> Vec<bool> {
        let records = log.batches().into_iter().flatten();
        let flag = |record| match record {
            MetadataRecord::Acl(acl) if acl.removed == removed => Some(acl.allow),
            _ => None,
        };
        records.filter_map(flag).collect()
    };

    controller.create_acls(&acls[1..]).await.unwrap().unwrap();
    assert_eq!(controller.image().acls().len(), ACLS_PER_REQUEST);
    assert_eq!(log.batches().len(), 3);
    assert!(allow_flags(false).is_sorted());

    controller.create_acls(&acls[..1]).await.unwrap().unwrap();
    let reply = controller.delete_acls(&[everything()]).await.unwrap();
    assert_eq!(reply, Err(AclError::TooManyDeleted));
    controller.delete_acls(&acls[1..]).await.unwrap().unwrap();
    assert_eq!(controller.image().acls().len(), 1);
    assert!(allow_flags(true).iter().rev().is_sorted());
}
