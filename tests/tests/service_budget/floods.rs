//! 32 concurrent requests on each route.

use std::collections::BTreeMap;
use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use ottla_tests::{http, within};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::{KEY, MIB, Node, Rest, filter, list, long_avro, patterns, protobuf, schema};

const VALIDATE: &str = "PUT /connectors/r/config/validate";
const LOOK_UP: &str = "POST /subjects/s";
const INGEST: &str = "POST /ingest/source";

/// Each request must be served, or refused by a limit that the response names. `request` can have a header on a second line.
async fn flood(to: Rest, request: &str, body: impl Into<Bytes>) {
    let (line, header) = request.split_once('\n').unwrap_or((request, "accept: */*"));
    let (body, mut requests) = (body.into(), JoinSet::new());
    let head = format!(
        "{line} HTTP/1.1\r\n{header}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    for _ in 0..32 {
        let (head, body) = (head.clone(), body.clone());
        requests.spawn(async move {
            let mut stream = TcpStream::connect(to.0).await.unwrap();
            stream.write_all(head.as_bytes()).await?;
            stream.write_all(&body).await?;
            http::read(stream, false).await
        });
    }
    let mut statuses = BTreeMap::<u16, u32>::new();
    for answer in within(300, line, requests.join_all()).await {
        // An HTTP source reads a refused body for two seconds only.
        if answer.is_err() && line == INGEST {
            continue;
        }
        let answer = answer.expect(line);
        let is_explained = [KEY, "CPU time", "are in use", "Schema not found"]
            .iter()
            .any(|text| answer.body.contains(text));
        assert!(
            answer.status < 300 || is_explained,
            "{line}: {} {:.500}",
            answer.status,
            answer.body
        );
        *statuses.entry(answer.status).or_default() += 1;
    }
    println!("{line}: {statuses:?}");
}

fn lines(mib: usize) -> String {
    format!("{{\"a\":\"{}\"}}\n", "x".repeat(4096 - 9)).repeat(mib * 256)
}

fn constants() -> Value {
    filter(&list(150, " OR ", |n| {
        format!("a = REPEAT('x', {})", 16_000_000 + n)
    }))
}

async fn start() -> Node {
    let node = Node::start(None).await;
    let source = json!({"connector.class": "io.ottla.connect.HttpSourceConnector", "kafka.topic": "in", "http.auth.none": "true"});
    node.put("source", source).await;
    serves_ordinary_requests(&node).await;
    node
}

async fn serves_ordinary_requests(node: &Node) {
    node.registry
        .until(
            "POST /subjects/s/versions",
            &protobuf(200).to_string(),
            r#""id":1"#,
        )
        .await;
    node.ingest
        .until(INGEST, &lines(1), r#""records":256"#)
        .await;
    node.validates_a_small_rule().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_requests_to_all_services_leave_produce_working() {
    let node = start().await;
    for config in [patterns(300), constants()] {
        let body = config.to_string();
        let sent = node
            .connect
            .send("PUT /connectors/r/config", body.as_bytes());
        let (status, response) = node.survives("one rule", sent).await.unwrap();
        assert!(
            status == 400 && response.to_string().contains(KEY),
            "{response}"
        );
    }
    node.registry
        .script(&format!("{LOOK_UP} {} -> !42209 {KEY}", protobuf(6000)))
        .await;
    let floods = async {
        tokio::join!(
            flood(node.registry, LOOK_UP, protobuf(2000).to_string()),
            flood(node.connect, VALIDATE, constants().to_string()),
            flood(node.ingest, INGEST, lines(2)),
        )
    };
    node.survives("all services", floods).await;
    serves_ordinary_requests(&node).await;
    assert!(node.broker.log().contains("service_memory"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_requests_on_each_route_leave_produce_working_full_only() {
    let node = start().await;
    let (registry, connect, ingest) = (node.registry, node.connect, node.ingest);
    registry
        .until(
            "POST /subjects/long/versions",
            &long_avro(0, 8).to_string(),
            r#""id":2"#,
        )
        .await;
    let fields = list(190_000, ",", |n| {
        format!(r#"{{"name":"f{n}","type":"int"}}"#)
    });
    let avro = format!(r#"{{"type":"record","name":"r","fields":[{fields}]}}"#);
    let numbers = format!(r#"{{"enum":[{}0]}}"#, "0,".repeat(4 * MIB - 10));
    let tree = json!({"metadata": vec![[0]; MIB / 4 - 10]});
    let mut routers = filter("TRUE");
    routers["transforms"] = list(100, ",", |n| format!("t{n}")).into();
    for n in 0..100 {
        for (key, value) in [
            ("type", "org.apache.kafka.connect.transforms.RegexRouter"),
            ("regex", r"\w{64}"),
            ("replacement", "x"),
        ] {
            routers[format!("transforms.t{n}.{key}")] = value.into();
        }
    }
    let copies = format!(
        "SELECT a FROM (SELECT a, REPEAT('x', 1000000) AS b FROM t) WHERE CONCAT(a{}) = a",
        ", b".repeat(5000)
    );
    for (to, request, body) in [
        (registry, LOOK_UP, protobuf(9500)),
        (registry, LOOK_UP, schema("AVRO", &avro)),
        (registry, LOOK_UP, schema("JSON", &numbers)),
        // About the largest that this budget parses.
        (
            registry,
            "POST /compatibility/subjects/s/versions",
            protobuf(900),
        ),
        (registry, "POST /subjects/s/versions", protobuf(900)),
        (registry, "POST /subjects/other/versions", long_avro(1, 8)),
        (registry, "GET /schemas/ids/2?format=resolved", json!({})),
        (registry, "GET /schemas?subjectPrefix=long", json!({})),
        (registry, "PUT /config", tree.clone()),
        (registry, "PUT /mode", tree.clone()),
        (connect, VALIDATE, patterns(4000)),
        (
            connect,
            VALIDATE,
            filter(&format!("a IN ({})", list(49_000, ",", |n| n.to_string()))),
        ),
        (
            connect,
            VALIDATE,
            filter(r"REGEXP(a, REPEAT('\D', 200000))"),
        ),
        (
            connect,
            VALIDATE,
            filter("REGEXP_EXTRACT(a, REPEAT('(a?)', 10000), 1) = a"),
        ),
        (connect, VALIDATE, super::rule(&copies)),
        (
            connect,
            "PUT /connector-plugins/SqlConnector/config/validate",
            routers,
        ),
        (connect, "PUT /connectors/r/config", constants()),
        (
            connect,
            "POST /connectors",
            json!({"name": "r", "config": constants()}),
        ),
        (
            connect,
            "PATCH /connectors/source/config",
            json!({"a": vec![[[0]]; MIB / 6 - 10]}),
        ),
    ] {
        node.survives(request, flood(to, request, body.to_string()))
            .await;
    }
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(lines(16).as_bytes()).unwrap();
    let data = "A".repeat(MIB - 100);
    for (header, body) in [
        ("accept: */*", lines(16).into_bytes()),
        ("content-encoding: gzip", gzip.finish().unwrap()),
        (
            "x-amz-target: Kinesis_20131202.PutRecords",
            json!({"StreamName": "in", "Records": vec![json!({"Data": data}); 16]})
                .to_string()
                .into(),
        ),
        (
            "x-amz-firehose-request-id: 1",
            json!({"records": vec![json!({"data": data}); 88]})
                .to_string()
                .into(),
        ),
    ] {
        node.survives(header, flood(ingest, &format!("{INGEST}\n{header}"), body))
            .await;
    }
    let floods = async {
        tokio::join!(
            flood(registry, LOOK_UP, protobuf(901).to_string()),
            flood(connect, VALIDATE, patterns(300).to_string()),
            flood(ingest, INGEST, lines(16)),
        )
    };
    node.survives("all services", floods).await;
    serves_ordinary_requests(&node).await;
}
