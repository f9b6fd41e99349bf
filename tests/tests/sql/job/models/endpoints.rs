//! Models at KServe and SageMaker endpoints.

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_tests::broker::free_address;
use ottla_tests::cluster::wait_for;
use ottla_tests::process::ServerProcess;
use serde_json::{Value, json};

use super::{Case, backtest, fixture, scene, statement};
use crate::connect::scripted::{Request, serve};
use crate::sql::job::scene::{START_MS, Scene, config};

const KEYS: [(&str, &str); 5] = [
    ("sql.lateness.ms", "0"),
    ("sql.idle.timeout.ms", "0"),
    ("errors.tolerance", "all"),
    ("errors.deadletterqueue.topic.name", "dead"),
    ("sql.model.half.authorization", "Bearer model-token"),
];

fn halving(options: &str) -> String {
    format!(
        "CREATE MODEL half INPUT (amount DOUBLE) OUTPUT (score DOUBLE) WITH ({options});
         CREATE VIEW features AS SELECT * FROM (SELECT amount,
           COUNT(*) OVER (PARTITION BY card ORDER BY ts RANGE INTERVAL '1' HOUR PRECEDING) AS n FROM payments)
           WHERE amount <> 0;
         INSERT INTO alerts SELECT n, score FROM ML_PREDICT(TABLE features, MODEL half, DESCRIPTOR(amount))"
    )
}

fn payment(amount: i64) -> String {
    json!({"card": "c", "amount": amount, "ts": START_MS + amount.abs() * 1000}).to_string()
}

/// Sends payments, and then two records that move the watermark past them.
async fn pay(scene: &Scene, amounts: &[i64]) {
    let payments = Vec::from_iter(amounts.iter().map(|amount| payment(*amount)));
    let time = START_MS + amounts.last().unwrap() * 1000 + 500;
    let tick = json!({"card": "none", "amount": 0, "ts": time}).to_string();
    for value in payments.iter().chain([&tick, &tick]) {
        scene.kafka.put(0, value).await;
    }
}

#[derive(Default)]
struct Server {
    /// Replaces every response. The inner `None` closes the connection.
    fault: Option<Option<(u16, String)>>,
    batches: Vec<usize>,
    /// For each row.
    delay: Duration,
}

impl Server {
    /// Halves each amount, rejects negative ones, and has no score for 400.
    fn respond(&mut self, request: Request) -> Option<(u16, String)> {
        assert_eq!(request.path, "/v2/models/half/infer");
        assert_eq!(request.headers["authorization"], "Bearer model-token");
        if let Some(fault) = &self.fault {
            return fault.clone();
        }
        let request: Value = serde_json::from_str(&request.body).unwrap();
        let amounts: Vec<f64> =
            serde_json::from_value(request["inputs"][0]["data"].clone()).unwrap();
        self.batches.push(amounts.len());
        std::thread::sleep(self.delay * amounts.len() as u32);
        if amounts.iter().any(|amount| *amount < 0.0) {
            return Some((400, json!({"error": "a negative amount"}).to_string()));
        }
        let score = |amount: &f64| (*amount != 400.0).then_some(amount / 2.0);
        let scores = Vec::from_iter(amounts.iter().map(score));
        Some((
            200,
            json!({"outputs": [{"name": "output-0", "data": scores}]}).to_string(),
        ))
    }
}

async fn start(amounts: &[i64], server: Server, options: &str) -> (Scene, Arc<Mutex<Server>>) {
    let (scene, server) = (scene(&[]).await, Arc::new(Mutex::new(server)));
    let shared = server.clone();
    let address = serve(move |request| shared.lock().unwrap().respond(request));
    scene.kafka.create("dead", 1, &[]).await;
    pay(&scene, amounts).await;
    let options = format!(
        "'provider' = 'kserve', 'endpoint' = 'http://{address}', 'model-name' = 'half'{options}"
    );
    scene.api.run(&halving(&options), &KEYS).await;
    (scene, server)
}

fn scores(alerts: &[Value]) -> Vec<f64> {
    Vec::from_iter(alerts.iter().map(|alert| alert["score"].as_f64().unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_fails_loses_and_repeats_nothing() {
    let (scene, server) = start(&Vec::from_iter(1..=300), Server::default(), "").await;
    let mut alerts = scene.alerts.values(300);
    let largest = server.lock().unwrap().batches.iter().copied().max();
    assert!((2..=256).contains(&largest.unwrap()), "{largest:?}");
    let error = |status, message: &str| Some((status, json!({"error": message}).to_string()));
    let faults = [
        (None, "is not usable"),
        (error(404, "no such model"), "status 404: no such model"),
        (error(403, "denied"), "status 403"),
        (error(400, "unknown model"), "it rejects every row"),
        (
            Some((200, json!({"outputs": []}).to_string())),
            "OUTPUT has 1",
        ),
    ];
    for ((fault, cause), amount) in faults.into_iter().zip(301..) {
        server.lock().unwrap().fault = Some(fault);
        pay(&scene, &[amount]).await;
        scene.api.warns(cause).await;
    }
    server.lock().unwrap().fault = None;
    pay(&scene, &[306]).await;
    alerts.extend(scene.alerts.values(6));
    assert_eq!(
        scores(&alerts),
        Vec::from_iter((1..=306).map(|n| f64::from(n) / 2.0))
    );
    assert!(alerts.iter().zip(1..).all(|(alert, n)| alert["n"] == n));
    assert!(
        alerts
            .iter()
            .all(|alert| alert["_model_hash"].as_str().unwrap().len() == 64)
    );
    assert!(!scene.worker.log().contains("model-token"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_that_the_endpoint_rejects_is_a_bad_record() {
    let amounts = [-1, 2, 3, -4, 5, 400];
    let (scene, server) = start(&amounts, Server::default(), ", 'batch-size' = '2'").await;
    assert_eq!(scores(&scene.alerts.values(3)), [1.0, 1.5, 2.5]);
    assert_eq!(server.lock().unwrap().batches.iter().max(), Some(&2));
    let causes = [(0, "a negative"), (3, "a negative"), (5, "NULL or NaN")];
    for (letter, (offset, cause)) in scene.kafka.tail("dead").values(3).iter().zip(causes) {
        let has_cause = letter["error"].as_str().unwrap().contains(cause);
        assert!(letter["offset"] == offset && has_cause, "{letter}");
    }
}

/// Scoring the backlog takes longer than a transaction may.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_endpoint_gets_each_row_of_a_backlog_once_full_only() {
    let slow = Server {
        delay: Duration::from_millis(5),
        ..Server::default()
    };
    let (scene, server) = start(&Vec::from_iter(1001..=11_000), slow, "").await;
    for first in (1001..11_000).step_by(1000) {
        let expected = (first..first + 1000).map(|n| f64::from(n) / 2.0);
        assert_eq!(scores(&scene.alerts.values(1000)), Vec::from_iter(expected));
    }
    assert_eq!(server.lock().unwrap().batches.iter().sum::<usize>(), 10_000);
}

#[test]
fn sagemaker_gets_signed_csv() {
    let mut is_ready = false;
    let address = serve(move |request| {
        let login = &request.headers["authorization"];
        assert!(login.contains("Credential=dummy-id/") && login.contains("/eu-west-1/sagemaker/"));
        assert_eq!(request.headers["content-type"], "text/csv");
        let amounts = Vec::from_iter(
            request
                .body
                .lines()
                .map(|line| line.parse::<f64>().unwrap()),
        );
        Some(match request.path.as_str() {
            _ if !std::mem::replace(&mut is_ready, true) => (429, String::new()),
            "/endpoints/half/invocations" if amounts.iter().any(|amount| *amount < 0.0) => (
                424,
                json!({"OriginalStatusCode": 400, "Message": "negative"}).to_string(),
            ),
            "/endpoints/half/invocations" => (
                200,
                amounts.iter().map(|n| format!("{}\n", n / 2.0)).collect(),
            ),
            _ => (400, json!({"Message": "Endpoint not found"}).to_string()),
        })
    });
    let run = |name: &str, amounts: [i64; 3]| {
        let options = format!(
            "'provider' = 'sagemaker', 'endpoint-name' = '{name}', 'region' = 'eu-west-1', 'endpoint' = 'http://{address}'"
        );
        let keys = [
            ("sql.model.half.aws.access.key.id", "dummy-id"),
            ("sql.model.half.aws.secret.access.key", "dummy-secret"),
        ];
        backtest(&config(&halving(&options), &keys), &amounts.map(payment))
    };
    assert_eq!(scores(&run("half", [1, 2, 3]).unwrap()), [0.5, 1.0, 1.5]);
    let why = run("half", [1, -2, 3]).unwrap_err();
    assert!(
        why.contains("record 2") && why.contains("rejects the row"),
        "{why}"
    );
    let why = run("absent", [1, 2, 3]).unwrap_err();
    assert!(
        why.contains("is not usable: status 400: Endpoint not found"),
        "{why}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn real_kserve_gives_the_scores_of_the_file_full_only() {
    let tests = std::env::var("CARGO_MANIFEST_DIR").unwrap();
    let installed = Command::new(format!("{tests}/servers.py"))
        .arg("kserve")
        .output()
        .unwrap();
    assert!(installed.status.success(), "{installed:?}");
    let (case, address) = (Case::new("lightgbm-zeros"), free_address());
    let mut server = Command::new(format!(
        "{}/bin/python",
        str::from_utf8(&installed.stdout).unwrap().trim()
    ));
    server
        .arg(format!("{tests}/models/serve.py"))
        .arg(fixture("lightgbm-zeros.model"));
    server.args([address.ip().to_string(), address.port().to_string()]);
    let _server = ServerProcess::spawn(&mut server);
    wait_for("KServe", async || {
        std::net::TcpStream::connect(address).map_err(|e| e.to_string())
    })
    .await;
    for format in ["matrix", "columns"] {
        let options = format!(
            "'provider' = 'kserve', 'endpoint' = 'http://{address}', 'model-name' = 'fraud', 'input-format' = '{format}'"
        );
        let sql = statement(&options)
            .replace("STRING", "DOUBLE")
            .replace("BIGINT", "DOUBLE");
        let rows = backtest(&config(&sql, &[]), &case.payments).unwrap();
        case.assert_scores(&rows, 0..case.payments.len());
    }
}
