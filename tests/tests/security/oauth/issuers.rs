//! One listener or HTTP service with the tokens of AWS accounts and EKS clusters.

use std::net::SocketAddr;

use ottla_tests::broker::{Broker, free_address};
use ottla_tests::client::{ClientError, Connection, code};
use ottla_tests::cluster::wait_for;
use ottla_tests::http::Caller;
use ottla_tests::security::{
    ADMIN, Operation, Resource, Sasl, Security, SigningKey, allowing, claims, jwks,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{INVALID_TOKEN, refusal};
use crate::connect::worker::Worker;
use crate::security::records::{append, create};

const ROLE: &str = "arn:aws:iam::111122223333:role/orders";
const OTHER_ROLE: &str = "arn:aws:iam::444455556666:role/orders";
const ACCOUNT: &str = "system:serviceaccount:shop:orders";

struct Issuer {
    /// Its entry in the list.
    entry: Value,
    /// All issuers use the same key ids.
    keys: [SigningKey; 2],
}

impl Issuer {
    fn new(security: &Security, name: &str, mut entry: Value) -> Issuer {
        let keys = [SigningKey::rs256("RSA_0"), SigningKey::es384("EC384_0")];
        let file = security.write(name, jwks(&[&keys[0], &keys[1]]));
        entry["jwks.url"] = json!(format!("file://{file}"));
        Issuer { entry, keys }
    }

    fn aws(security: &Security, account: &str) -> Issuer {
        let entry = json!({
            "issuer": format!("https://id-{account}.tokens.sts.global.api.aws"),
            "audience": format!("ottla-{account}"),
            "subject.prefix": format!("arn:aws:iam::{account}:"),
        });
        Issuer::new(security, account, entry)
    }

    fn eks(security: &Security, cluster: &str) -> Issuer {
        let entry = json!({
            "issuer": format!("https://oidc.eks.eu-west-1.amazonaws.com/id/{cluster}"),
            "audience": ["ottla"],
            "user.prefix": format!("{cluster}:"),
        });
        Issuer::new(security, cluster, entry)
    }

    /// Those of `sts:GetWebIdentityToken`, or of a projected service account token.
    fn claims(&self, subject: &str) -> Value {
        let mut claims = claims(subject, 300);
        claims["iss"] = self.entry["issuer"].clone();
        claims["aud"] = self.entry["audience"].clone();
        claims["jti"] = json!("0f6c6a3e");
        if self.entry["user.prefix"].is_null() {
            claims["https://sts.amazonaws.com/"] = json!({"source_region": "eu-west-1"});
        } else {
            claims["nbf"] = claims["iat"].clone();
            claims["kubernetes.io"] =
                json!({"namespace": "shop", "serviceaccount": {"name": "orders"}});
        }
        claims
    }

    fn token(&self, subject: &str) -> String {
        self.keys[0].sign(&self.claims(subject))
    }
}

fn list(issuers: &[&Issuer]) -> String {
    Value::from_iter(issuers.iter().map(|issuer| issuer.entry.clone())).to_string()
}

#[tokio::test]
async fn each_issuer_names_only_its_own_users() {
    let (security, mut broker) = (Security::generate(), Broker::prepare(&[]));
    let [aws, other] = ["111122223333", "444455556666"].map(|id| Issuer::aws(&security, id));
    let [prod, test] = ["prod", "test"].map(|name| Issuer::eks(&security, name));
    broker.secure(&security);
    let issuers = list(&[&aws, &other, &prod, &test]);
    broker.set("listener.name.sasl_ssl.ottla.oauth.issuers", &issuers);
    broker.restart().await;
    let mut admin = security.connect(broker.address, ADMIN).await;
    create(&mut admin, "orders").await;
    let pod = format!("prod:{ACCOUNT}");
    let writes = |user| allowing(user, Operation::Write, Resource::Topic("orders"));
    let acls = [ROLE, &pod, "alice"].map(writes);
    admin.create_acls(&acls).await.unwrap();

    let connect = async |token| {
        let login = security.tls().with_sasl(Sasl::Bearer(token));
        Connection::open_as(broker.address, &login).await.unwrap()
    };
    let main = &security.signing_key;
    let es384 = aws.keys[1].sign(&aws.claims(ROLE));
    for token in [
        aws.token(ROLE),
        es384,
        prod.token(ACCOUNT),
        main.token("alice"),
    ] {
        let mut connection = connect(token).await;
        append(&mut connection, "orders", 1).await;
    }
    let without_rights = [
        other.token(OTHER_ROLE),
        test.token(ACCOUNT),
        test.token(&pod),
        test.token(ROLE),
        test.token(ADMIN),
    ];
    for token in without_rights {
        let error = connect(token).await.topic_id("orders").await.unwrap_err();
        assert!(
            matches!(
                error,
                ClientError::Kafka {
                    code: code::TOPIC_AUTHORIZATION_FAILED,
                    ..
                }
            ),
            "{error}"
        );
    }

    let with = |name: &str, value: &Value| {
        let mut claims = aws.claims(ROLE);
        claims[name] = value.clone();
        aws.keys[0].sign(&claims)
    };
    for (token, cause) in [
        (
            other.token(ROLE),
            "the subject.prefix of https://id-444455556666",
        ),
        (
            aws.token(ADMIN),
            "the subject.prefix of https://id-111122223333",
        ),
        (
            main.token(ROLE),
            "belongs to the issuer https://id-111122223333",
        ),
        (main.token(&pod), "belongs to the issuer https://oidc.eks"),
        (
            other.keys[0].sign(&aws.claims(ROLE)),
            "signature is invalid",
        ),
        (aws.keys[0].token(ADMIN), "key id is not in the JWKS"),
        (
            with("aud", &other.entry["audience"]),
            "audience is not accepted",
        ),
        (with("exp", &json!(1)), "has expired"),
    ] {
        assert_eq!(
            refusal(broker.address, security.tls(), &token).await,
            INVALID_TOKEN
        );
        assert!(broker.log().contains(cause), "{cause}: {}", broker.log());
    }
    assert!(!broker.log().contains("eyJ"), "{}", broker.log());
}

#[tokio::test]
async fn forbidding_an_unverified_issuer_requires_an_expected_one() {
    const ALLOW: &str = "sasl.oauthbearer.allow.unverified.issuer";
    let (security, mut broker) = (Security::generate(), Broker::prepare(&[]));
    broker.secure(&security);
    let own = |key: &str| format!("listener.name.sasl_ssl.{key}");
    broker.set(ALLOW, "false");
    broker.restart().await;
    broker.terminate().await;
    broker.set(&own("sasl.oauthbearer.expected.issuer"), "");
    let log = broker.refusal().await;
    let cause = format!("{ALLOW}=false requires sasl.oauthbearer.expected.issuer");
    assert!(log.contains(&cause), "{log}");
    broker.set(&own(ALLOW), "true");
    broker.restart().await;
    let token = security.signing_key.token(ADMIN);
    let login = security.tls().with_sasl(Sasl::Bearer(token));
    Connection::open_as(broker.address, &login).await.unwrap();
}

#[tokio::test]
async fn an_issuer_that_hangs_does_not_affect_the_others() {
    let (security, mut broker) = (Security::generate(), Broker::prepare(&[]));
    let [up, mut down] = ["up", "down"].map(|name| Issuer::eks(&security, name));
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    down.entry["jwks.url"] = json!(format!("http://{}/keys", hanging.local_addr().unwrap()));
    broker.secure(&security);
    broker.set("ottla.oauth.issuers", &list(&[&down, &up]));
    broker.set("sasl.login.read.timeout.ms", "600000");
    for key in ["jwks.endpoint.url", "expected.issuer", "expected.audience"] {
        broker.set(
            &format!("listener.name.sasl_ssl.sasl.oauthbearer.{key}"),
            "",
        );
    }
    broker.restart().await;
    let address = broker.address;
    let login = |issuer: &Issuer| {
        security
            .tls()
            .with_sasl(Sasl::Bearer(issuer.token(ACCOUNT)))
    };
    let stuck = login(&down);
    let stuck = tokio::spawn(async move { Connection::open_as(address, &stuck).await.err() });
    let fetch = hanging.accept().await.unwrap();
    Connection::open_as(address, &login(&up)).await.unwrap();
    refusal(address, security.tls(), &security.signing_key.token(ADMIN)).await;
    drop(fetch);
    // Without an error response, so that the client retries.
    assert!(stuck.await.unwrap().unwrap().is_disconnect());
    let cause = "no signing keys are available: check the jwks.url of https://oidc.eks.eu-west-1.amazonaws.com/id/down";
    assert!(broker.log().contains(cause), "{}", broker.log());
}

async fn status(caller: &Caller, address: SocketAddr, path: &str) -> u16 {
    let ask = async || {
        caller
            .ask(address, "GET", path, "")
            .await
            .map_err(|error| error.to_string())
    };
    wait_for("a response", ask).await.status
}

#[tokio::test]
async fn http_services_take_several_issuers() {
    let (security, mut broker) = (Security::generate(), Broker::prepare(&[]));
    let (aws, eks) = (
        Issuer::aws(&security, "111122223333"),
        Issuer::eks(&security, "prod"),
    );
    let (issuers, readers) = (list(&[&aws, &eks]), format!("{ROLE};prod:{ACCOUNT};root"));
    let [metrics, rest] = [(); 2].map(|()| free_address());
    broker.set_all(security.tls_settings(metrics.ip()));
    broker.set("ottla.metrics.listener", &metrics.to_string());
    broker.set("ottla.metrics.tls.enable", "true");
    broker.set("ottla.metrics.oauth.issuers", &issuers);
    broker.set("ottla.metrics.read.users", &readers);
    broker.restart().await;
    let (listeners, stores) = (format!("https://{rest}"), security.tls_settings(rest.ip()));
    let mut keys = vec![
        ("listeners", &*listeners),
        ("ottla.rest.oauth.issuers", &*issuers),
        ("ottla.rest.read.users", &*readers),
    ];
    keys.extend(stores.iter().map(|(key, value)| (&**key, &**value)));
    let mut worker = Worker::prepare(broker.address, &keys, &[]);
    worker.start();

    let anonymous = Caller::new(security.tls());
    for (address, path) in [(metrics, "/metrics"), (rest, "/connector-plugins")] {
        assert_eq!(status(&anonymous, address, path).await, 401);
        for (token, expected) in [
            (aws.token(ROLE), 200),
            (eks.token(ACCOUNT), 200),
            (eks.token(ROLE), 403),
            (eks.token("root"), 403),
            (aws.token("root"), 401),
            (eks.keys[0].sign(&aws.claims(ROLE)), 401),
        ] {
            let caller = anonymous.with(&format!("Bearer {token}"));
            assert_eq!(status(&caller, address, path).await, expected, "{path}");
        }
    }
}
