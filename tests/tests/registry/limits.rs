//! Oversized and corrupt requests and records.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ottla_tests::broker::free_address;
use ottla_tests::client::Connection;
use ottla_tests::http;
use ottla_tests::prometheus::Scrape;
use ottla_tests::random::Random;

use super::support::{
    COMPACT, Rest, TOPIC, create_topic, expand, lines, prepare, produce, records, start,
};
use super::{mirror, rest};

#[tokio::test]
async fn each_limit_is_named_in_its_error() {
    let (broker, rest) = start("").await;
    let text = |bytes: usize| "x".repeat(bytes);
    let (name, large, huge, deep) = (
        text(4097),
        text(1100 << 10),
        text(8 << 20),
        "[".repeat(100_000),
    );
    rest.script(&format!(
        r#"POST /subjects/{name}/versions {{<"int">}} -> !42208 4096 bytes
        POST /subjects/a/versions {{<{deep}>}} -> !42201
        POST /subjects/a/versions {{"metadata": {deep}}} -> !400 recursion limit
        POST /subjects/a/versions {{<"int">, "other": "{large}"}} -> !413 1048576 bytes
        POST /subjects/a/versions {{"schema": "x{huge}"}} -> !42209 8388608 bytes
        POST /subjects/a/versions {{<{{"type": "int", "note": "{large}"}}>}} -> {{"id": 1}}
        PUT /mode/b {{"mode": "IMPORT"}} -> {{}}
        POST /subjects/b/versions {{<"int">, "id": 2147483647, "version": 2147483647}} -> {{}}
        POST /subjects/b/versions {{<"long">, "id": 5}} -> !42205 version numbers are used up
        POST /subjects/c/versions {{<"long">}} -> !42205 ids are used up"#
    ))
    .await;
    assert_eq!(
        rest.send("POST /subjects/a", text((16 << 20) + 1).as_bytes())
            .await
            .unwrap()
            .0,
        413
    );
    let mut connection = Connection::open(broker.address).await.unwrap();
    connection
        .alter_topic(TOPIC, "max.message.bytes", "100")
        .await
        .unwrap();
    rest.until("PUT /config", r#"{"normalize": true}"#, "max.message.bytes")
        .await;
}

/// Replaces one word or string.
fn mutate(text: &str, random: &mut Random) -> String {
    let words = [
        "",
        "0",
        "-1",
        "2147483647",
        "null",
        "[]",
        "{}",
        ":.",
        ":.:",
        ":*:",
        "%ff",
        "/",
        "a",
        "old",
        "metadata",
    ];
    let is_quoted = random.one_in(2) && text.contains('"');
    let separators = if is_quoted {
        ",:{}[]"
    } else {
        ",:{}[]\"\\/?=&"
    };
    let mut parts: Vec<String> = text
        .split_inclusive(|c| separators.contains(c))
        .map(String::from)
        .collect();
    if !parts.is_empty() {
        let index = random.below(parts.len() as u64) as usize;
        let end = parts[index].trim_start_matches(|c| !separators.contains(c));
        parts[index] = format!("{}{end}", words[random.below(words.len() as u64) as usize]);
    }
    parts.concat()
}

#[tokio::test]
async fn mutated_records_and_requests_cause_no_server_error() {
    let rounds = if std::env::var_os("OTTLA_TEST_FULL").is_some() {
        100
    } else {
        3
    };
    let (broker, rest) = start("").await;
    let mut random = Random::new(Random::seed());
    create_topic(&broker, 1, &[COMPACT]).await;
    for _ in 0..rounds {
        for line in [
            rest::SUBJECTS,
            rest::REFERENCES,
            rest::CONTRACTS,
            rest::SETTINGS,
        ]
        .into_iter()
        .flat_map(lines)
        {
            let mut parts = line
                .split(" -> ")
                .next()
                .unwrap()
                .splitn(3, ' ')
                .map(expand);
            let [method, mut path, mut body] = [(); 3].map(|()| parts.next().unwrap_or_default());
            match random.below(3) {
                0 => path = format!("/{}", mutate(&path, &mut random)),
                1 => body = mutate(&body, &mut random),
                _ => {}
            }
            let (status, response) = rest
                .send(&format!("{method} {path}"), body.as_bytes())
                .await
                .unwrap();
            assert!(status < 500, "{method} {path} {body}: {response}");
        }
        let mutated: String = lines(&mirror::RECORDS.repeat(10))
            .map(|line| mutate(line, &mut random) + "\n")
            .collect();
        produce(&[broker.address], records(&mutated)).await;
    }
    rest.script("GET /subjects/absent/versions -> !40401").await;
}

/// prost-reflect panics on this schema.
#[tokio::test]
async fn a_panic_in_a_request_is_logged_and_counted_and_fails_the_test() {
    let (mut broker, metrics) = (prepare(), free_address());
    broker.set("ottla.metrics.listener", &metrics.to_string());
    let rest = Rest::on(&mut broker, "");
    rest.restart(&mut broker).await;
    let schema = r#"syntax = "proto3"; package google.protobuf; option java_package = 1; message FileOptions { int32 java_package = 1; }"#;
    rest.script(&format!(
        r#"POST /subjects/a/versions {{<{schema}>, "schemaType": "PROTOBUF"}} -> !42201 compiler failed
        POST /subjects/a/versions {{<"int">}} -> {{"id": 1}}"#
    ))
    .await;
    let scrape = Scrape::parse(&http::get(metrics, "/metrics").await.unwrap().body).unwrap();
    assert_eq!(scrape.value("ottla_panics_total", &[]), 1.0);
    let failure = catch_unwind(AssertUnwindSafe(|| drop(broker))).unwrap_err();
    let failure = failure.downcast::<String>().unwrap();
    assert!(failure.contains("prost-reflect"), "{failure}");
}
