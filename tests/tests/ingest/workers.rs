//! Every worker of a group serves a source, whichever runs its task.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_and_a_separate_worker_follow_the_connector_full_only() {
    let (api, addresses) = (free_address(), [free_address(), free_address()]);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("worker.properties");
    let text = format!(
        "listeners=http://{api}\nottla.ingest.listeners=http://{}\ngroup.id=workers\nconfig.storage.topic=connect-config\n\
         offset.storage.topic=connect-offset\noffset.storage.partitions=1\nstatus.storage.partitions=1\n\
         heartbeat.interval.ms=500\nottla.connect.spool.dir={}\n",
        addresses[0],
        folder.path().join("spool").display()
    );
    std::fs::write(&file, text).expect("a file");
    let file = file.display().to_string();
    let roles = ("process.roles", "broker,controller,connect");
    let broker =
        Broker::start_with(&[roles, ("node.id", "1"), ("ottla.connect.config", &file)]).await;
    put(api, "events", json!({"http.auth.token": TOKEN})).await;
    let url = format!("http://{}", addresses[1]);
    let mut separate = Worker::distributed(broker.address, &[("ottla.ingest.listeners", &url)]);
    separate.start();

    // An empty request changes nothing, and gets the same status as any other.
    let both_answer = async |status: u16| {
        for address in addresses {
            wait_for("the worker follows", async || {
                match call(address, "POST", "/ingest/events", &[BEARER], b"").await {
                    Ok(answer) if answer.status == status => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
            assert_eq!(post(address, "events", &[BEARER], "{}").await.0, status);
        }
    };
    both_answer(200).await;
    let (_, status) = rest(api, "GET", "/connectors/events/status", &Value::Null).await;
    assert_eq!(status["type"], "source");
    let (_, topics) = rest(api, "GET", "/connectors/events/topics", &Value::Null).await;
    assert_eq!(topics["events"]["topics"], json!(["events"]));
    for (action, status) in [
        ("pause", 503),
        ("resume", 200),
        ("stop", 503),
        ("resume", 200),
    ] {
        rest(
            api,
            "PUT",
            &format!("/connectors/events/{action}"),
            &Value::Null,
        )
        .await;
        both_answer(status).await;
    }
    put(api, "events", json!({"http.auth.token": "another-token"})).await;
    both_answer(401).await;
    rest(api, "DELETE", "/connectors/events", &Value::Null).await;
    both_answer(404).await;
    assert_eq!(values(&broker, "events").await.len(), 6);

    let internal = source("connect-config", json!({"http.auth.none": "true"}));
    assert_refused(
        rest(api, "PUT", "/connectors/a/config", &internal).await,
        400,
        "internal topic",
    );
}
