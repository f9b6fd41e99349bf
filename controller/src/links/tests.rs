use ottla_proto::links::{LinkDefinition, Recopy, SourceTopic};
use ottla_proto::metadata::{is_link_secret, restore, snapshot};

use super::*;
use crate::tests::{ClusterImage, server};

const ID: u128 = 77;

fn change(cluster: &mut ClusterImage, change: Change) -> Result<Changed, String> {
    let decision = decide(
        &cluster.image(),
        &server(&[]),
        "l",
        &change,
        BTreeSet::new(),
    );
    let reply = cluster.apply(decision);
    let image = cluster.image();
    assert_eq!(
        restore(image.applied_offset(), &snapshot(&image)),
        Ok(image)
    );
    reply
}

fn definition(source: &str, fenced: Option<Vec<(String, u128)>>) -> Change {
    Change::Define {
        definition: LinkDefinition::default(),
        settings: Settings([("sasl.password".into(), "hunter2".into())].into()),
        source_cluster_id: source.into(),
        replaces: true,
        fenced,
        now_ms: 1_800_000_000_000,
    }
}

fn source(partitions: i32, configs: &[(&str, &str)]) -> Change {
    let configs = configs.iter().map(|(k, v)| (k.to_string(), v.to_string()));
    Change::Topics(vec![SourceTopic {
        name: "t".into(),
        id: ID,
        origin_cluster_id: "old".into(),
        partitions,
        replication_factor: 3,
        leader_epoch: 50,
        configs: configs.collect(),
    }])
}

fn three_brokers() -> ClusterImage {
    let mut cluster = ClusterImage::with_brokers(3);
    cluster.replay(vec![crate::features::record(OTTLA_VERSION, 2)]);
    let refused = change(&mut cluster, definition("old", None)).unwrap_err();
    assert!(refused.contains("feature upgrade"), "{refused}");
    cluster.replay(vec![crate::features::record(OTTLA_VERSION, LINKS_LEVEL)]);
    cluster
}

fn linked() -> ClusterImage {
    let mut cluster = three_brokers();
    change(&mut cluster, definition("old", None)).unwrap();
    change(&mut cluster, source(2, &[("retention.ms", "5000")])).unwrap();
    cluster
}

fn open_all() -> Change {
    Change::Open {
        topics: Vec::new(),
        ends_link: true,
    }
}

#[test]
fn a_mirror_has_the_id_and_replicas_of_its_source_and_higher_epochs() {
    let cluster = linked();
    let image = cluster.image();
    let topic = image.topic("t").unwrap();
    assert_eq!(topic.id.as_u128(), ID);
    assert!(topic.partitions.iter().all(|p| p.epoch_base > 50));
    assert_eq!(cluster.replicas("t")[0].len(), 3);
    assert_eq!(image.mirroring_link(topic.id), Some("l"));
    assert!(image.next_producer_id() > 1 << 32);
    let secrets = snapshot(&image).into_iter().filter(is_link_secret);
    assert_eq!(secrets.count(), 1);
    assert!(!format!("{image:?}").contains("hunter2"));
}

#[test]
fn a_refused_key_stops_no_other_and_a_local_override_lasts_until_the_source_changes() {
    let mut cluster = linked();
    let own = crate::alter_configs::config_record;
    let kind = records::ConfigResource::Topic;
    cluster.replay(vec![own(kind, "t", "retention.ms", Some("9000"))]);
    let configs = [
        ("retention.ms", "5000"),
        ("cleanup.policy", "compact"),
        ("vendor.key", "1"),
    ];
    let notes = change(&mut cluster, source(3, &configs)).unwrap().notes;
    assert!(matches!(&*notes, [note] if note.text.contains("vendor.key")));
    let values = |c: &ClusterImage| Vec::from_iter(c.image().topic_configs("t").values().cloned());
    assert_eq!(values(&cluster), ["compact", "9000"]);
    assert_eq!(cluster.replicas("t").len(), 3);
    change(&mut cluster, source(3, &[("retention.ms", "6000")])).unwrap();
    assert_eq!(values(&cluster), ["6000"]);
}

#[test]
fn a_local_topic_is_never_taken_over_and_a_deleted_mirror_does_not_return() {
    let mut cluster = three_brokers();
    cluster.create("t", 1, 3);
    change(&mut cluster, definition("old", None)).unwrap();
    let refused = change(&mut cluster, source(1, &[])).unwrap().refused_topics;
    assert!(refused[0].1.contains("exists here"), "{refused:?}");
    cluster.delete("t");
    change(&mut cluster, source(1, &[])).unwrap();
    let (topics, ends_link) = (vec!["t".into()], false);
    change(&mut cluster, Change::Open { topics, ends_link }).unwrap();
    cluster.delete("t");
    change(&mut cluster, source(1, &[])).unwrap();
    assert_eq!(cluster.image().topic_count(), 0);
}

#[test]
fn an_ended_link_stays_ended_when_it_is_defined_again() {
    let mut cluster = linked();
    assert!(change(&mut cluster, Change::Delete).is_err());
    change(&mut cluster, open_all()).unwrap();
    let before = cluster.image();
    change(&mut cluster, definition("old", None)).unwrap();
    assert!(change(&mut cluster, definition("other", None)).is_err());
    assert!(change(&mut cluster, source(5, &[])).is_err());
    assert!(change(&mut cluster, Change::SetState(LinkState::Active)).is_err());
    assert_eq!(cluster.image().links().next(), before.links().next());
    change(&mut cluster, Change::Delete).unwrap();
    let image = cluster.image();
    let mirror = image.mirror(Uuid::from_u128(ID)).unwrap();
    assert_eq!((&*mirror.link, &*mirror.origin_cluster_id), ("", "old"));
}

#[test]
fn a_reversal_fences_in_a_new_generation_and_replaces_a_partition_once() {
    let mut cluster = linked();
    change(&mut cluster, open_all()).unwrap();
    let fence = |id| definition("old", Some(vec![("t".into(), id)]));
    assert!(change(&mut cluster, fence(ID + 1)).is_err());
    change(&mut cluster, fence(ID)).unwrap();
    change(&mut cluster, fence(ID)).unwrap();
    let before = cluster.image().topic("t").unwrap().partitions.clone();
    let recopy = Recopy {
        partition_id: before[1].id.0,
        fork_offset: Some(40),
    };
    for _ in 0..2 {
        let (partitions, now_ms) = (vec![recopy; 2], 9);
        change(&mut cluster, Change::Recopy { partitions, now_ms }).unwrap();
    }
    change(&mut cluster, Change::Follow).unwrap();
    let (image, id) = (cluster.image(), Uuid::from_u128(ID));
    let (mirror, after) = (
        image.mirror(id).unwrap(),
        &image.topic("t").unwrap().partitions,
    );
    assert_eq!(
        (mirror.generation, mirror.state()),
        (2, MirrorState::Following)
    );
    assert_eq!(after[0], before[0]);
    assert!(image.is_removed_partition(before[1].id) && after[1].epoch_base > before[1].epoch_base);
    assert!(matches!(image.recoveries(id, 1), [only] if only.end_offset == 40));
    assert_eq!(image.link("l").unwrap().state(), LinkState::Active);
}
