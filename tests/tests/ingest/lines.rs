//! JSON lines: what is stored, what is refused, and the limits.

use ottla_tests::prometheus::Scrape;

use super::*;

const GZIP: (&str, &str) = ("content-encoding", "gzip");

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_stored_whole_or_refused_whole_full_only() {
    let broker = Broker::start().await;
    let (worker, address) = standalone(broker.address, &[]);
    put(worker.rest, "events", json!({"http.auth.token": TOKEN})).await;
    let send = async |body: &[u8]| post(address, "events", &[BEARER], body).await;

    let saved = "\u{feff}{\"n\": 1.50}\r\n\r\n  \n{\"n\":\"é\"} \r\n\u{feff}{}";
    assert_eq!(send(saved.as_bytes()).await, (200, json!({"records": 3})));
    assert_eq!(send(b"").await, (200, json!({"records": 0})));
    let members = [gzip("{\"z\":1}\n"), gzip("{\"z\":2}\n")].concat();
    assert_eq!(
        post(address, "events/", &[BEARER, GZIP], members).await.0,
        200
    );

    let large = format!("{{}}\n{{\"a\":\"{}\"}}", "x".repeat(1 << 20));
    let refused: [(&[u8], u16, &str); 8] = [
        (
            b"{}\n\n{\"n\":}\n{}",
            400,
            "line 3: invalid JSON: expected value at column 6",
        ),
        (b"{} {}", 400, "line 1: invalid JSON: trailing characters"),
        (
            b"[{},{}]",
            400,
            "line 1: not a JSON object. Send one JSON object per line",
        ),
        (
            b"{}\n{\"a\":\"\xe9\"}",
            400,
            "line 2: invalid UTF-8 at column 7",
        ),
        (b"\xff\xfe{\0}\0", 400, "UTF-16"),
        (&gzip("{}"), 400, "Content-Encoding: gzip"),
        (
            large.as_bytes(),
            413,
            "line 2: the record has 1048584 bytes",
        ),
        (&vec![b'\n'; 17 << 20], 413, "larger than 16777216 bytes"),
    ];
    for (body, status, words) in refused {
        assert_refused(send(body).await, status, words);
    }
    let bomb = gzip([b'\n'; 1 << 20]).repeat(1000);
    assert_refused(
        post(address, "events", &[BEARER, GZIP], bomb).await,
        413,
        "expands",
    );
    assert_refused(
        post(address, "events", &[BEARER, GZIP], "{}").await,
        400,
        "invalid gzip",
    );
    let brotli = ("content-encoding", "br");
    assert_refused(
        post(address, "events", &[BEARER, brotli], "{}").await,
        415,
        "use gzip",
    );
    assert_refused(
        post(address, "other", &[BEARER], "{}").await,
        404,
        "/ingest/CONNECTOR_NAME",
    );

    let stored = [
        "{\"n\": 1.50}",
        "{\"n\":\"é\"}",
        "{}",
        "{\"z\":1}",
        "{\"z\":2}",
    ];
    assert_eq!(values(&broker, "events").await, stored);
    let scrape = Scrape::parse(&worker.metrics()).expect("valid metrics");
    let value = |name: &str, labels: &[_]| {
        scrape.value(&format!("ottla_connect_http_source_{name}"), labels)
    };
    let label = ("connector", "events");
    assert_eq!(value("records_total", &[label]), 5.0);
    assert_eq!(value("bytes_total", &[label]), stored.concat().len() as f64);
    assert_eq!(
        value("requests_total", &[label, ("outcome", "written")]),
        3.0
    );
    assert_eq!(
        value("requests_total", &[label, ("outcome", "invalid")]),
        11.0
    );
    assert_eq!(value("memory_bytes", &[]), 0.0);
    assert!(!worker.metrics().contains("\"other\""));

    // Several windows, in order. A bad line in the last one still refuses all.
    let lines: Vec<_> = (0..40_000).map(|n| format!("{{\"n\":{n}}}")).collect();
    let too_large = format!("{}\n{large}", lines.join("\n"));
    assert_refused(send(too_large.as_bytes()).await, 413, "line 40002");
    assert_eq!(
        send(lines.join("\n").as_bytes()).await,
        (200, json!({"records": 40_000}))
    );
    assert!(values(&broker, "events").await[5..] == lines);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_partitioned_as_in_java() {
    let broker = Broker::start().await;
    let (worker, address) = standalone(broker.address, &[]);
    let keys = json!({"http.auth.none": "true", "http.key.field": "card.number", "topic.creation.default.partitions": "7"});
    put(worker.rest, "payments", keys).await;
    // Hashes from Kafka's own test of murmur2.
    let hashes = [
        ("21", -973_932_308_i32),
        ("foobar", -790_332_482),
        ("a-little-bit-long-string", -985_981_536),
        ("abc", 479_470_107),
    ];
    let line = |key: &str| {
        json!({"card": {"number": key.parse::<i64>().map_or(json!(key), Value::from)}}).to_string()
    };
    let body = hashes.map(|(key, _)| line(key)).join("\n");
    let keyless = format!("{body}\n{{\"card\":{{}}}}");
    assert_refused(
        post(address, "payments", &[], keyless).await,
        400,
        "line 5: cannot take the key from the field card.number",
    );
    assert_eq!(post(address, "payments", &[], body).await.0, 200);
    for index in 0..7 {
        let here = hashes
            .iter()
            .filter(|(_, hash)| (hash & i32::MAX) % 7 == index);
        let expected: Vec<_> = here
            .map(|(key, _)| (Some(key.to_string()), line(key)))
            .collect();
        assert_eq!(partition(broker.address, "payments", index).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_in_flight_share_a_limited_memory() {
    let broker = Broker::start().await;
    let (worker, address) =
        standalone(broker.address, &[("ottla.ingest.memory.bytes", "33554432")]);
    put(worker.rest, "events", json!({"http.auth.none": "true"})).await;
    let memory_is = async |bytes: usize| {
        let line = format!("ottla_connect_http_source_memory_bytes {bytes}\n");
        let look = async || {
            worker
                .metrics()
                .contains(&line)
                .then_some(())
                .ok_or(line.clone())
        };
        wait_for("the memory in use", look).await;
    };
    let mut stalled = Vec::new();
    for _ in 0..2 {
        let mut stream = TcpStream::connect(address).await.expect("a connection");
        let head = b"POST /ingest/events HTTP/1.1\r\nhost: a\r\ncontent-length: 16777216\r\n\r\n";
        stream
            .write_all(&[&head[..], &vec![b' '; 15 << 20]].concat())
            .await
            .expect("it reads");
        stalled.push(stream);
    }
    memory_is(30 << 20).await;
    let body = format!("{{}}{}", " ".repeat(3 << 20));
    let answer = call(address, "POST", "/ingest/events", &[], body.as_bytes())
        .await
        .expect("an answer");
    assert_eq!(
        (answer.status, answer.header("retry-after")),
        (503, Some("1"))
    );
    drop(stalled);
    memory_is(0).await;
    assert_eq!(post(address, "events", &[], body).await.0, 200);
    assert_eq!(values(&broker, "events").await, ["{}"]);
}
