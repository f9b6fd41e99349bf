//! A link between secured clusters with two teams.

use ottla_tests::batch::Batch;
use ottla_tests::broker::Broker;
use ottla_tests::cluster::wait_for;
use ottla_tests::security::claims;
use ottla_tests::security::{ADMIN, Security, password};
use serde_json::json;

use super::{SINGLE, Site};
use crate::connect::credentials::Endpoint;
use crate::security::audit;

fn as_user(broker: &Broker, security: &Security, user: &str) -> Site {
    let mut site = Site::of(&[broker.address]);
    site.options += &format!(" --command-config {}", security.java_properties(user));
    site
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_needs_rights_hides_its_secrets_and_copies_only_the_rights_on_its_topics() {
    let ((old, there), (new, here)) =
        tokio::join!(Broker::start_secured(SINGLE), Broker::start_secured(SINGLE));
    let (source, target) = (as_user(&old, &there, ADMIN), as_user(&new, &here, ADMIN));
    source.create("shop.orders", 1, &[]).await;
    target.create("hr.salaries", 1, &[]).await;
    source.write("shop.orders", 0, Batch::filled(5, 10)).await;
    for words in [
        "acl create --principal carol --topic shop. --prefixed --operation read,describe-configs",
        "acl create --principal carol --cluster --operation describe,describe-configs",
        "acl create --principal alice --topic shop.orders --group shop --operation read",
        "acl create --principal bob --topic * --operation read",
        "quota alter --user alice --config consumer_byte_rate=777000",
    ] {
        source.run(words).ok();
    }
    let file = there.java_properties("carol");
    let create = format!(
        "link create l --source {} --source-config {file} --topics .*",
        old.address
    );
    let alice = as_user(&new, &here, "alice");
    alice.run(&create).fails(6, "ACL");
    let shown = target.run(&create).ok();
    assert!(
        shown.contains("ottla acl create --principal=User:bob '--topic=*' --operation=read"),
        "{shown}"
    );
    // The brokers have the certificate, not the name of its file.
    std::fs::remove_file(&file).unwrap();
    target.mirrors(&source, "shop.orders", 0).await;
    assert_eq!(
        alice.run("topic consume shop.orders").ok().lines().count(),
        5
    );
    as_user(&new, &here, "bob")
        .run("topic consume hr.salaries")
        .fails(6, "ACL");
    alice.run("link status").fails(6, "ACL");
    assert!(target.run("quota list").ok().contains("777000"));

    source.run("acl delete --principal alice --yes").ok();
    let shown = target.run("link promote l --dry-run").ok();
    assert!(shown.contains("topic __consumer_offsets"), "{shown}");
    alice.run("topic consume shop.orders").fails(6, "ACL");
    let verifier = Site {
        options: format!(
            "--source {} --source-config {} --target {} --target-config {}",
            old.address,
            there.java_properties("carol"),
            new.address,
            here.java_properties(ADMIN)
        ),
        ..target.clone()
    };
    let checker = Site {
        options: format!(
            "--source {} --source-config {}",
            old.address,
            there.java_properties("carol")
        ),
        ..target.clone()
    };
    let checked = checker.run("migrate check").stdout;
    assert!(
        checked.contains("source's topic __consumer_offsets"),
        "{checked}"
    );
    let verify = || verifier.run("migrate verify --topics shop.orders").ok();
    let shown = verify();
    assert!(
        shown.contains("source's topic __consumer_offsets"),
        "{shown}"
    );
    source
        .run("acl create --principal carol --topic __consumer_offsets --operation describe")
        .ok();
    let shown = target.run("link promote l --dry-run").ok();
    let shown = shown + &verify();
    assert!(!shown.contains("topic __consumer_offsets"), "{shown}");

    let events = wait_for("the audit log", async || {
        let events = audit::read(new.address, audit::TOPIC, audit::CHANGES).await?;
        let events = json!(events).to_string();
        events
            .contains("create link l from")
            .then(|| events.clone())
            .ok_or(events)
    })
    .await;
    for text in [events, new.log(), target.status().to_string()] {
        assert!(!text.contains(&password("carol")), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_logs_in_with_tokens_and_reads_no_file_of_the_broker() {
    let ((old, security), (_new, target, _)) =
        tokio::join!(Broker::start_secured(SINGLE), Site::start());
    let source = as_user(&old, &security, ADMIN);
    source.create("t", 1, &[]).await;
    source.write("t", 0, Batch::filled(5, 10)).await;
    let key = security.signing_key.clone();
    let provider = Endpoint::start(&security, move || {
        (
            200,
            json!({"access_token": key.sign(&claims(ADMIN, 600))}).to_string(),
        )
    });
    let create = |url: &str| {
        let (module, ca) = (
            "org.apache.kafka.common.security.oauthbearer.OAuthBearer",
            security.trust_store(),
        );
        let file = format!(
            "security.protocol=SASL_SSL\nssl.truststore.location={ca}\nsasl.mechanism=OAUTHBEARER\n\
             sasl.oauthbearer.token.endpoint.url={url}\nsasl.jaas.config={module}LoginModule required \
             clientId=\"id\" clientSecret=\"client-secret\" ssl.truststore.location=\"{ca}\";\n"
        );
        let file = security.write("link.properties", file);
        target.run(&format!(
            "link create l --source {} --source-config {file} --topics t",
            old.address
        ))
    };
    let token = security.write("token", security.signing_key.token(ADMIN));
    create(&format!("file://{token}")).fails(2, "reads no file");
    create(&provider.url).ok();
    target.mirrors(&source, "t", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_follows_its_right_and_a_revoked_right_stays_revoked_on_the_way_back() {
    let ((old, there), (new, here)) =
        tokio::join!(Broker::start_secured(SINGLE), Broker::start_secured(SINGLE));
    let (source, target) = (as_user(&old, &there, ADMIN), as_user(&new, &here, ADMIN));
    source.create("shop.orders", 1, &[]).await;
    for words in [
        "acl create --principal alice --topic shop. --prefixed --operation read",
        "acl create --principal alice --topic shop.cards --operation read --deny",
        "acl create --principal alice --topic later --operation write",
        "acl create --principal bob --topic shop.orders --operation read",
    ] {
        source.run(words).ok();
    }
    let (from, to) = (there.java_properties(ADMIN), here.java_properties(ADMIN));
    let create = format!(
        "link create l --source {} --source-config {from} --topics .*",
        old.address
    );
    let shown = target.run(&create).ok();
    assert!(
        shown.contains("--principal=User:alice --topic=later --operation=write"),
        "{shown}"
    );
    assert!(target.run("acl list").ok().contains("shop.cards"));
    let shown = target.run("link promote l --dry-run").ok();
    assert!(
        shown.contains("let nobody write to topic shop.orders"),
        "{shown}"
    );

    target.run("link failover l --yes").ok();
    target.run("acl delete --principal bob --yes").ok();
    let sides = format!("--old-source-config {from} --source-config {to}");
    target.run(&format!("link reverse l --yes {sides}")).ok();
    let acls = wait_for("the revocation", async || {
        let acls = source.run("acl list").ok();
        (!acls.contains("bob")).then(|| acls.clone()).ok_or(acls)
    })
    .await;
    assert!(
        acls.contains("shop.cards") && acls.contains("later"),
        "{acls}"
    );
}
