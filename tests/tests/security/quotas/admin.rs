//! AlterClientQuotas and DescribeClientQuotas. These tests also run against `OTTLA_REFERENCE`, one at a time.

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, code, text};
use ottla_tests::cluster::wait_for;

/// Types with their names; `None` is the default.
type Entity<'a> = &'a [(&'a str, Option<&'a str>)];
/// A type, a match type and a name.
type Component<'a> = (&'a str, i8, Option<&'a str>);

const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;
const BYTES: &str = "producer_byte_rate";
const CONNECTIONS: &str = "connection_creation_rate";

fn request(entity: Entity<'_>, changes: &[(&str, Option<f64>)]) -> AlterClientQuotasRequest {
    let part = |(entity_type, name): &(&str, Option<&str>)| {
        EntityData::default()
            .with_entity_type(text(entity_type))
            .with_entity_name(name.map(text))
    };
    let change = |(key, value): &(&str, Option<f64>)| {
        OpData::default()
            .with_key(text(key))
            .with_value(value.unwrap_or(0.0))
            .with_remove(value.is_none())
    };
    let entry = EntryData::default()
        .with_entity(entity.iter().map(part).collect())
        .with_ops(changes.iter().map(change).collect());
    AlterClientQuotasRequest::default().with_entries(vec![entry])
}

async fn alter(admin: &mut Connection, request: &AlterClientQuotasRequest) -> i16 {
    let response = admin.call(1, request).await.unwrap();
    assert_eq!(response.entries.len(), 1);
    response.entries[0].error_code
}

/// The values of the matching quotas in ascending order, or the error code.
async fn describe(
    admin: &mut Connection,
    filter: &[Component<'_>],
    strict: bool,
) -> Result<Vec<f64>, i16> {
    let component = |(entity_type, match_type, name): &Component<'_>| {
        ComponentData::default()
            .with_entity_type(text(entity_type))
            .with_match_type(*match_type)
            .with_match(name.map(text))
    };
    let request = DescribeClientQuotasRequest::default()
        .with_components(filter.iter().map(component).collect())
        .with_strict(strict);
    let response = admin.call(1, &request).await.unwrap();
    let entries = response.entries.ok_or(response.error_code)?;
    let mut values = Vec::from_iter(entries.iter().flat_map(|e| &e.values).map(|v| v.value));
    values.sort_by(f64::total_cmp);
    Ok(values)
}

/// Sets a quota, and waits until it is in force on this broker.
pub async fn set(admin: &mut Connection, entity: Entity<'_>, key: &str, value: f64) {
    assert_eq!(
        alter(admin, &request(entity, &[(key, Some(value))])).await,
        0
    );
    let described = async { while !describe(admin, &[], false).await.unwrap().contains(&value) {} };
    ottla_tests::within(60, "the quota", described).await;
}

#[tokio::test]
async fn invalid_alterations_are_refused() {
    let broker = Broker::start().await;
    let mut admin = Connection::open(broker.address).await.unwrap();
    let (user, ip) = (("user", Some("nobody")), ("ip", Some("192.0.2.1")));
    let cases: &[(Entity, &str, f64)] = &[
        (&[], BYTES, 1.0),
        (&[("group", Some("g"))], BYTES, 1.0),
        (&[("user", Some(""))], BYTES, 1.0),
        (&[user, ip], BYTES, 1.0),
        (&[("ip", Some("1:2"))], CONNECTIONS, 1.0),
        (&[ip], BYTES, 1.0),
        (&[ip], CONNECTIONS, 3e9),
        (&[ip], CONNECTIONS, 1.5),
        (&[user], CONNECTIONS, 1.0),
        (&[user], "unknown", 1.0),
        (&[user], BYTES, 0.0),
        (&[user], BYTES, 1.5),
        (&[user], BYTES, 1e19),
        (&[user], "request_percentage", -1.0),
    ];
    for (entity, key, value) in cases {
        let code = alter(&mut admin, &request(entity, &[(key, Some(*value))])).await;
        assert_eq!(code, code::INVALID_REQUEST, "{entity:?} {key}={value}");
    }
    let twice = request(&[user], &[(BYTES, Some(1.0)), (BYTES, None)]);
    assert_eq!(alter(&mut admin, &twice).await, code::INVALID_REQUEST);
    assert_eq!(
        alter(&mut admin, &request(&[user], &[("unknown", None)])).await,
        0
    );
    let valid = request(&[user], &[("request_percentage", Some(0.5))]);
    assert_eq!(alter(&mut admin, &valid.with_validate_only(true)).await, 0);
    assert_eq!(describe(&mut admin, &[], false).await, Ok(Vec::new()));
}

#[tokio::test]
async fn filters_select_entities() {
    let broker = Broker::start().await;
    let mut admin = Connection::open(broker.address).await.unwrap();
    let quotas: [(Entity, &str, f64); 5] = [
        (&[("user", Some("a"))], BYTES, 1.0),
        (&[("user", None)], BYTES, 2.0),
        (&[("user", Some("a")), ("client-id", None)], BYTES, 3.0),
        (&[("client-id", Some("a"))], BYTES, 4.0),
        (&[("ip", Some("2001:db8::1"))], CONNECTIONS, 5.0),
    ];
    for (entity, key, value) in quotas {
        set(&mut admin, entity, key, value).await;
    }
    let (user_a, any_user) = (("user", EXACT, Some("a")), ("user", ANY, None));
    let found: &[(&[Component], bool, &[f64])] = &[
        (&[], false, &[1.0, 2.0, 3.0, 4.0, 5.0]),
        (&[], true, &[]),
        (&[user_a], false, &[1.0, 3.0]),
        (&[user_a], true, &[1.0]),
        (&[any_user], true, &[1.0, 2.0]),
        (&[("user", DEFAULT, None)], false, &[2.0]),
        (&[any_user, ("client-id", ANY, None)], false, &[3.0]),
        (&[("ip", ANY, None)], true, &[5.0]),
    ];
    for (filter, strict, expected) in found {
        let values = describe(&mut admin, filter, *strict).await;
        assert_eq!(values.as_deref(), Ok(*expected), "{filter:?} {strict}");
    }
    let refused: &[(&[Component], i16)] = &[
        (&[("", ANY, None)], code::INVALID_REQUEST),
        (&[("group", ANY, None)], code::UNSUPPORTED_VERSION),
        (&[user_a, any_user], code::INVALID_REQUEST),
        (&[user_a, ("ip", ANY, None)], code::INVALID_REQUEST),
        (&[("user", EXACT, None)], code::INVALID_REQUEST),
        (&[("user", DEFAULT, Some("a"))], code::INVALID_REQUEST),
        (&[("user", 3, None)], code::INVALID_REQUEST),
    ];
    for (filter, code) in refused {
        assert_eq!(
            describe(&mut admin, filter, false).await,
            Err(*code),
            "{filter:?}"
        );
    }

    for (entity, key, _) in quotas {
        assert_eq!(alter(&mut admin, &request(entity, &[(key, None)])).await, 0);
    }
    wait_for("no quotas", async || {
        let mut admin = Connection::open(broker.address).await.unwrap();
        let left = describe(&mut admin, &[], false).await.unwrap();
        left.is_empty().then_some(()).ok_or(format!("{left:?}"))
    })
    .await;
}
