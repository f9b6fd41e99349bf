//! Client files, and the runs that cannot start.

use ottla_tests::broker::{Broker, free_address};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn check_reads_a_windows_client_file_and_lists_settings() {
    let broker = Broker::start_with(&[("log.retention.hours", "1"), ("num.partitions", "4")]).await;
    let places = Places::of(&[broker.address]);
    create(&places, "inherits", 1, &[]).await;
    create(
        &places,
        "tiered",
        1,
        &[FOREVER, ("remote.storage.enable", "true")],
    )
    .await;
    let text = format!(
        "\u{feff}# Old cluster\r\nbootstrap.servers = PLAINTEXT://{} \r\n",
        broker.address
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, utf16).unwrap();

    let run = migrate(&[
        "check",
        "--json",
        "--source-config",
        file.path().to_str().unwrap(),
    ]);
    let found = run.findings("difference", &["key", "value", "topics"]);
    for expected in [
        "topic_setting remote.storage.enable true [tiered]",
        "inherited_setting retention.ms 3600000 [inherits]",
        "broker_setting num.partitions 4",
    ] {
        assert!(found.contains(&expected.to_owned()), "{found:#?}");
    }
    assert_eq!(run.code, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_cluster_is_refused_as_both_sides_through_any_listener() {
    let mut broker = Broker::prepare(&[(
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,OTHER:PLAINTEXT",
    )]);
    let other = free_address();
    broker.set(
        "listeners",
        &format!("PLAINTEXT://{},OTHER://{other}", broker.address),
    );
    broker.restart().await;
    create(&Places::of(&[broker.address]), "orders", 1, &[]).await;
    for target in [broker.address, other] {
        let run = verify(broker.address, target, &[]);
        assert!(
            run.code == 2 && run.stderr.contains("the same cluster"),
            "{run:#?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_that_cannot_start_says_why_and_shows_no_secret() {
    let servers = format!("bootstrap.servers={}\n", free_address());
    let jaas = "sasl.jaas.config=Module required username=\"me\" password=\"hunter2\";\n";
    let sasl = format!("{servers}security.protocol=SASL_PLAINTEXT\nsasl.mechanism=");
    for (text, expected) in [
        (
            format!("{sasl}PLAIN\n{jaas}"),
            "cannot read the source cluster",
        ),
        (
            format!("{sasl}AWS_MSK_IAM\n{jaas}"),
            "an IAM login needs the login module",
        ),
        (format!("{sasl}PLAIN \\\n{jaas}"), "is not built in"),
        (
            format!("bootstrap.servers=me:hunter2@{}", free_address()),
            "must be HOST:PORT",
        ),
        (jaas.to_owned(), "has no bootstrap.servers"),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let run = migrate(&["check", "--source-config", file.path().to_str().unwrap()]);
        assert!(run.code == 2 && run.stderr.contains(expected), "{run:#?}");
        assert!(!format!("{run:?}").contains("hunter2"), "{run:#?}");
    }
}
