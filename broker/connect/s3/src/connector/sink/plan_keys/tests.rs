use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::connector::settings;

const HASH: &str = "transforms=h transforms.h.type=HashField$Value transforms.h.fields=pan";
const AVRO: &str = "value.converter=io.confluent.connect.avro.AvroConverter";

const SECRET: &str = "aws.secret.access.key=a-secret-of-at-least-thirty-two-bytes";

fn props(keys: &str) -> Props {
    let text = format!(
        "name=c connector.class=S3SinkConnector s3.bucket.name=east format.class=JsonFormat flush.size=3 {SECRET} {keys}"
    );
    let pairs = text.split_whitespace().map(|p| p.split_once('=').unwrap());
    pairs.map(|(k, v)| (k.into(), v.into())).collect()
}

fn of(keys: &str) -> PlanKeys {
    let props = props(keys);
    let settings = settings(Vendor::Confluent, &props).unwrap();
    PlanKeys::new(Vendor::Confluent, &props, &settings)
}

fn restored(before: &str, after: &str) -> Option<Props> {
    of(after).restore(&of(before).encode().unwrap())
}

#[test]
fn the_layout_is_the_plans_and_the_access_is_current() {
    for (before, after, expected) in [
        (
            "aws.access.key.id=a tasks.max=1",
            "aws.access.key.id=b",
            None,
        ),
        ("s3.region=us-east-1", "s3.region=eu-west-1", None),
        (
            "topics.dir=a store.url=http://old",
            "timezone=UTC store.url=http://new",
            Some("topics.dir=a store.url=http://new"),
        ),
        (
            "s3.region=us-east-1",
            "s3.bucket.name=west s3.region=eu-west-1",
            Some("s3.region=us-east-1"),
        ),
        ("", "s3.bucket.name=west store.url=http://new", None),
        (
            "ottla.audit.enable=true ottla.audit.key=k",
            "",
            Some("ottla.audit.enable=false"),
        ),
        (
            "ottla.audit.enable=true ottla.audit.key=k",
            "ottla.audit.key=l",
            Some("ottla.audit.enable=true ottla.audit.key=l"),
        ),
    ] {
        assert_eq!(restored(before, after), expected.map(props), "{before}");
    }
}

#[test]
fn no_secret_or_address_is_stored() {
    secrets::remember_parts(["canary-of-a-provider".to_owned()].into_iter());
    let with = |word: &str| {
        format!(
            "{HASH} {AVRO} transforms.h.secret={word}-1 aws.access.key.id={word}-2 ottla.audit.key={word}-3 \
             value.converter.schema.registry.url=http://{word} value.converter.basic.auth.user.info=u:{word} \
             store.url=http://{word} transforms.h.note={word}-of-a-provider"
        )
    };
    let text = of(&with("canary")).encode().unwrap();
    let stored = inflate(text.split('.').next().unwrap()).unwrap();
    let json = serde_json::to_string(&stored).unwrap();
    assert!(
        json.contains("HashField") && !json.contains("canary") && !json.contains("thirty"),
        "{json}"
    );
    let after = format!("{} transforms.h.fields=iban", with("rotated"));
    assert_eq!(of(&after).restore(&text), Some(props(&with("rotated"))));
}

#[test]
fn a_plan_cannot_set_an_address_or_a_credential() {
    let current = of(&format!(
        "{AVRO} value.converter.schema.registry.url=http://own"
    ));
    let mut stored = current.stored(4096, true);
    for key in [
        "store.url",
        "aws.access.key.id",
        "s3.proxy.url",
        "topics",
        "value.converter.schema.registry.url",
        "consumer.override.bootstrap.servers",
    ] {
        stored.keys.insert(key.into(), Some("http://other".into()));
    }
    assert_eq!(current.restore(&current.sign(deflate(&stored))), None);
}

#[test]
fn without_a_signature_a_plan_only_arranges_the_directory() {
    let other = format!("{SECRET}-and-more");
    let audit = "ottla.audit.key=an-audit-key-of-at-least-thirty-two-bytes";
    for (before, after) in [
        ("s3.bucket.name=west", ""),
        ("topics.dir=other", ""),
        ("directory.delim=-other/", ""),
        ("store.kafka.keys=true", ""),
        ("errors.tolerance=all", ""),
        ("", HASH),
        ("", AVRO),
        ("", "ottla.audit.enable=true"),
    ] {
        assert!(restored(before, after).is_some(), "{before} {after}");
        for signer in [other.as_str(), "name=other"] {
            assert_eq!(restored(&format!("{before} {signer}"), after), None);
        }
        let with =
            |old: &str, new: &str| restored(&format!("{before} {old}"), &format!("{after} {new}"));
        let short = "aws.secret.access.key=short";
        assert_eq!(with(short, short), None);
        assert!(with(&format!("{audit} {other}"), audit).is_some());
        // The signature of the current keys, behind others.
        let (planned, own) = (of(before).encode().unwrap(), of(after).encode().unwrap());
        let body = planned.split_once('.').unwrap().0;
        let moved = format!("{body}.{}", own.split_once('.').unwrap().1);
        assert_eq!(of(after).restore(&moved), None);
    }
    let before = "path.format=YYYY parquet.codec=gzip";
    let unsigned = restored(&format!("{before} {other}"), "path.format=MM");
    assert_eq!(unsigned, Some(props(before)));
}

#[test]
fn a_large_configuration_keeps_the_sinks_own_keys() {
    let mut random = StdRng::seed_from_u64(1);
    for (count, bytes) in [(2, 1900), (400, 20)] {
        let mut value = || hex(&Vec::from_iter((0..bytes).map(|_| random.random::<u8>())));
        let large = (0..count).map(|n| format!("transforms.t.{n}={} ", value()));
        let large: String = large.collect();
        let before = format!("{large} topics.dir=a");
        assert!(of(&before).encode().unwrap().len() <= KEYS_BYTES_MAX);
        assert_eq!(restored(&before, &large), Some(props(&before)));
    }
}

#[test]
fn corrupt_text_is_ignored() {
    let (mut random, current) = (StdRng::seed_from_u64(1), of(""));
    let text = of(HASH).encode().unwrap();
    let body = text.split('.').next().unwrap();
    let bytes = URL_SAFE_NO_PAD.decode(body).unwrap();
    for _ in 0..500 {
        let mut bytes = bytes.clone();
        let at = random.random_range(0..bytes.len());
        bytes[at] = random.random();
        let restored = current.restore(&current.sign(URL_SAFE_NO_PAD.encode(bytes)));
        assert!(restored.is_none_or(|props| props["name"] == "c"));
    }
    assert_eq!(current.restore(&text[..text.len() / 2]), None);
}
