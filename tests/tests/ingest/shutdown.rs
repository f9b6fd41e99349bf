//! A worker that is told to stop answers its requests first.

use nix::sys::signal::Signal;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn requests_in_flight_finish_and_new_ones_are_refused() {
    let broker = Broker::start().await;
    let patient = ("task.shutdown.graceful.timeout.ms", "60000");
    let (mut worker, address) = standalone(broker.address, &[patient]);
    put(worker.rest, "events", json!({"http.auth.none": "true"})).await;
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    let start = b"POST /ingest/events HTTP/1.1\r\nhost: a\r\ncontent-length: 7\r\n\r\n{\"n\":";
    stream.write_all(start).await.expect("it reads");
    wait_for("the request is in flight", async || {
        let metrics = worker.metrics();
        let is_read = metrics.contains("ottla_connect_http_source_memory_bytes 5\n");
        is_read.then_some(()).ok_or(metrics)
    })
    .await;

    worker.signal(Signal::SIGTERM);
    wait_for("the health check fails", async || {
        match call(address, "GET", "/health", &[], b"").await {
            Ok(answer) if answer.status == 503 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert_refused(post(address, "events", &[], "{}").await, 503, "stopping");
    stream.write_all(b"1}").await.expect("it reads");
    let answer = http::read(stream, false).await.expect("an answer");
    assert_eq!(
        (answer.status, answer.header("connection")),
        (200, Some("close"))
    );
    assert_eq!(worker.wait(), 0, "{}", worker.log());
    assert_eq!(values(&broker, "events").await, ["{\"n\":1}"]);
}
