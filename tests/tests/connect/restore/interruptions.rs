//! Each record arrives once, whatever happens to a restore, its store and its topics.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, Topic};
use ottla_tests::proxy::{Proxy, Trouble};
use ottla_tests::within;

use super::{Run, Site, TRANSACTIONS};
use crate::connect::scripted::serve;
use crate::connect::search::start;
use crate::connect::sinks::objects;
use crate::connect::speed::{fill, sink};

const RECORDS: usize = 3000;
const JSON: &str =
    "format.class=JsonFormat\nvalue.converter.schemas.enable=false\nflush.size=500\n";

fn assert_restored(site: &Site) {
    let values = site
        .read("copy", 1, RECORDS)
        .into_iter()
        .map(|record| record.value);
    let expected = (0..RECORDS).map(|n| Some(n.to_string().into_bytes()));
    assert_eq!(Vec::from_iter(values), Vec::from_iter(expected));
}

/// Starts a restore that cannot get the object at `offset`, and waits until it has written an object more.
async fn stalled(site: &Site, proxy: &Proxy, connection: &mut Connection, offset: usize) -> Run {
    let name = format!("{offset:010}.json");
    proxy.set_rule(move |request| {
        (request.starts_with("GET") && request.contains(&name)).then_some(Trouble::Refused(503))
    });
    let mut end = async || {
        connection
            .list_offset("copy", 0, -1)
            .await
            .expect("an offset")
            .offset
    };
    let before = end().await;
    let mut run = site.restore("plain", "--into copy");
    while end().await < before + 500 {
        assert_eq!(run.child.try_wait().expect("a status"), None);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    run
}

async fn archived() -> (Site, Proxy, Connection) {
    let mut site = Site::new(Broker::start_with(TRANSACTIONS).await);
    fill(&site.broker, RECORDS, |n| n.to_string()).await;
    let _worker = start(&site.broker, &[sink(&site.seaweed, "plain", JSON)]);
    objects(&site.seaweed, 6).await;
    let proxy = Proxy::start_calm(site.seaweed.address()).await;
    site.endpoint = proxy.url();
    let mut connection = Connection::open(site.broker.address)
        .await
        .expect("a connection");
    create_target(&mut connection).await;
    (site, proxy, connection)
}

/// An object needs several batches.
async fn create_target(connection: &mut Connection) {
    let topic = Topic {
        name: "copy",
        partitions: 1,
        configs: &[("max.message.bytes", "2000")],
    };
    connection.create_topic(topic).await.expect("a topic");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_or_overtaken_restore_repeats_nothing() {
    within(300, "interrupted restores", async {
        let (site, proxy, mut connection) = archived().await;
        drop(stalled(&site, &proxy, &mut connection, 1000).await);
        let overtaken = stalled(&site, &proxy, &mut connection, 2000).await;
        site.read("copy", 1, 2000);
        let pid = Pid::from_raw(overtaken.child.id() as i32);
        kill(pid, Signal::SIGSTOP).expect("our own child");
        let mut troubles = [Trouble::Refused(500), Trouble::AnswerLost].into_iter();
        proxy.set_rule(move |request| request.contains(".json").then(|| troubles.next())?);
        site.restore("plain", "--into copy")
            .ends(0, "Restored 1000 records");
        kill(pid, Signal::SIGCONT).expect("our own child");
        overtaken.ends(1, "has taken over");
        site.restore("plain", "--into copy")
            .ends(0, "Restored 0 records");
        assert_restored(&site);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recreated_topics_are_noticed_full_only() {
    within(400, "re-created topics", async {
        let (site, proxy, mut connection) = archived().await;
        let run = stalled(&site, &proxy, &mut connection, 1000).await;
        site.read("copy", 1, 1000);
        connection.delete_topic("copy").await.expect("a deletion");
        create_target(&mut connection).await;
        proxy.calm();
        run.ends(1, "cannot write to topic copy");
        site.restore("plain", "--into copy --append")
            .ends(0, "Restored 3000 records");
        assert_restored(&site);

        connection.delete_topic("events").await.expect("a deletion");
        fill(&site.broker, 500, |n| format!("-{n}")).await;
        let daily = format!(
            "{JSON}topics.dir=plain\npartitioner.class=DailyPartitioner\ntimezone=UTC\nlocale=en\n"
        );
        let _worker = start(&site.broker, &[sink(&site.seaweed, "daily", &daily)]);
        objects(&site.seaweed, 7).await;
        site.restore("plain", "--into both")
            .ends(1, "the topic was re-created");
        site.restore("plain", "--into both --allow overlaps")
            .ends(0, "Restored 3500 records");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_in_cold_storage_is_a_gap() {
    let mut site = Site::new(Broker::start_with(TRANSACTIONS).await);
    let names = ["day=1/events+0+0.json", "day=2/events+0+1.json"];
    let store = serve(move |request| {
        let entry = |name| {
            format!(
                "<Contents><Key>cold/{name}</Key><Size>2</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            )
        };
        Some(if request.path.contains("list-type") {
            (
                200,
                format!(
                    "<ListBucketResult>{}</ListBucketResult>",
                    names.map(entry).concat()
                ),
            )
        } else if request.method == "GET" && request.path.ends_with("0.json") {
            (403, "<Error><Code>InvalidObjectState</Code></Error>".into())
        } else {
            (200, "1\n".into())
        })
    });
    site.endpoint = format!("http://{store}");
    site.restore("cold", "--into recent")
        .ends(1, "restore-object");
    site.restore("cold", "--into recent --allow gaps")
        .ends(0, "Restored 1 records");
}
