//! What the handlers share.

use super::*;

#[test]
fn errors_have_the_statuses_of_kafka_connect() {
    let name = || "a".to_owned();
    for (error, expected) in [
        (WorkerError::NotFound(name()), 404),
        (WorkerError::NoTask(name(), 0), 404),
        (WorkerError::Exists(name()), 409),
        (WorkerError::Rebalancing(name()), 409),
        (WorkerError::Config(Vec::new()), 400),
        (WorkerError::NotStopped(name()), 400),
        (WorkerError::Client(name()), 500),
    ] {
        let status = RestError::from(error.clone()).status;
        assert_eq!(status.as_u16(), expected, "{error:?}");
    }
}

#[test]
fn a_body_cannot_name_another_connector_than_the_path() {
    let read = |name: &str| {
        let body = json!({"name": name, "connector.class": "Sql", "topics": "t"});
        props("shop", body.to_string().as_bytes()).map_err(|error| error.message)
    };
    assert_eq!(read("shop").unwrap()["topics"], "t");
    let message = read("bank").unwrap_err();
    assert!(message.contains("(bank) doesn't match"), "{message}");
}

#[test]
fn a_flag_of_a_query_can_have_any_letter_case() {
    for (value, expected) in [
        ("true", Some(true)),
        ("True", Some(true)),
        ("FALSE", Some(false)),
        ("", None),
    ] {
        let query = HashMap::from([("includeTasks".to_owned(), value.to_owned())]);
        assert_eq!(flag(&query, "includeTasks"), expected, "{value}");
    }
}
