use std::os::unix::fs::PermissionsExt;

use axum::http::StatusCode;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::imports::Imports;
use super::*;

const SECRETS: &str = "class=SecretsManagerConfigProvider";
const PARAMETERS: &str = "class=SsmParamStoreConfigProvider";
const OBJECTS: &str = "class=S3ImportConfigProvider";
const CUSTENBORDER: &str =
    "class=com.github.jcustenborder.kafka.config.aws.SecretsManagerConfigProvider";

/// A worker with the provider `p`. Its keys are separated by spaces.
fn worker(keys: &str) -> Props {
    let pairs = keys.split(' ').filter_map(|pair| pair.split_once('='));
    let pairs = pairs.map(|(key, value)| (format!("config.providers.p.{key}"), value.to_owned()));
    pairs
        .chain([("config.providers".into(), "p".into())])
        .collect()
}

fn parse(keys: &str, text: &str) -> Result<Reference, String> {
    Reference::parse(text, &Definition::read("p", &worker(keys))?)
}

#[test]
fn references_have_the_syntax_of_msk_connect() {
    let arn = "arn:aws:secretsmanager:us-west-2:1:secret:/db/a+b-ieAE11";
    let encoded = arn.replace(':', "%3A").replace('/', "%2F");
    let of_arn = format!("{arn}|us-west-2|k|0");
    let prefixed = format!("{CUSTENBORDER} param.secret.prefix=prod/");
    for (keys, text, expected) in [
        (SECRETS, "rds!db:k?ttl=300000", "rds!db||k|300"),
        (SECRETS, "db:a:b?ttl=0", "db||a:b|1"),
        (SECRETS, &format!("{encoded}:k"), &of_arn),
        (SECRETS, &format!("{arn}:k"), &of_arn),
        (&prefixed, "db:k", "prod/db||k|300"),
        (PARAMETERS, ":/a/b:3?ttl=2000", "/a/b:3|||2"),
        (PARAMETERS, "/a/b", "/a/b|||0"),
        (OBJECTS, "eu-west-1:b/a/c.jks", "b/a/c.jks|eu-west-1||0"),
        (OBJECTS, ":b/c", "b/c|||0"),
        (OBJECTS, "b/c:d", "b/c:d|||0"),
    ] {
        let Reference { item, key, ttl } = parse(keys, text).unwrap();
        let seconds = ttl.unwrap_or_default().as_secs().to_string();
        let parts = [
            item.name,
            item.region.unwrap_or_default(),
            key.unwrap_or_default(),
            seconds,
        ];
        assert_eq!(parts.join("|"), expected);
    }
}

#[test]
fn invalid_parameters_and_references_name_their_fault() {
    for (class, parameter, text, expected) in [
        (SECRETS, "", "db", "a colon and a key"),
        (SECRETS, "", "db%3:k", "URL encoding"),
        (SECRETS, "", "db:k?ttl=5m", "milliseconds"),
        (SECRETS, "", "db:k?stage=old", "the only option"),
        (SECRETS, "allowlist.pattern=a/.*", "ba/c:k", "allow list"),
        (SECRETS, "allowed.paths=a", "a:k", "use allowlist.pattern"),
        (SECRETS, "NotFoundStrategy=skip", "a:k", "fail or ignore"),
        (SECRETS, "region=\"a\"", "a:k", "param.region"),
        (CUSTENBORDER, "aws.access.key=a", "a:k", "aws.secret.key"),
        ("class=a.S3ImportConfigProvider", "", "b/c", "not supported"),
        (OBJECTS, "", "s3://b/c", "REGION:BUCKET/KEY"),
        (OBJECTS, "", ":b/a/../c", "REGION:BUCKET/KEY"),
        (OBJECTS, "", "a.b:b/c", "the region a.b"),
    ] {
        let error = parse(&format!("{class} param.{parameter}"), text).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn a_key_selects_a_scalar_and_errors_quote_nothing() {
    let reference = parse(SECRETS, "db:k").unwrap();
    for (json, expected) in [
        (r#""a\"\u00e9""#, Some("a\"é")),
        ("1.50", Some("1.50")),
        ("null", None),
    ] {
        let selected = reference.select(&format!("{{\"k\": {json} }}")).unwrap();
        assert_eq!(selected.as_deref(), expected);
    }
    for content in ["canary", "\"canary\"", r#"{"k":["canary"]}"#] {
        assert!(!reference.select(content).unwrap_err().contains("canary"));
    }
}

#[test]
fn copies_are_private_distinct_and_removed() {
    let parent = tempfile::tempdir().unwrap();
    let imports = Imports::new(parent.path()).unwrap();
    let first = imports.store("a/store.jks", b"one").unwrap();
    assert_ne!(first, imports.store("b/store.jks", b"two").unwrap());
    assert_eq!(first, imports.store("a/store.jks", b"one").unwrap());
    assert_eq!(std::fs::read(&first).unwrap(), b"one");
    assert_eq!(
        std::fs::metadata(&first).unwrap().permissions().mode() & 0o077,
        0
    );
    drop(imports);
    assert_eq!(parent.path().read_dir().unwrap().count(), 0);
}

fn until(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(60));
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_new_value_is_a_change_and_only_an_outage_allows_the_last_one() {
    let response = Arc::new(Mutex::new((StatusCode::OK, String::new())));
    let fail = |code: &str| {
        *lock(&response) = (StatusCode::BAD_REQUEST, json!({"__type": code}).to_string())
    };
    let store = |secret: &str| {
        *lock(&response) = (StatusCode::OK, json!({"SecretString": secret}).to_string())
    };
    let served = response.clone();
    let service = axum::Router::new().fallback(move || std::future::ready(lock(&served).clone()));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let keys = worker(&format!(
        "{CUSTENBORDER} param.aws.region=eu-west-1 param.aws.access.key=a param.aws.secret.key=b \
         param.aws.endpoint.url=http://{}",
        listener.local_addr().unwrap()
    ));
    tokio::spawn(async { axum::serve(listener, service).await });
    let providers = Providers::of_worker(&keys).unwrap();
    let aws = AwsProviders::new(&providers, &keys, &Guard::default(), Path::new("")).unwrap();
    let resolve = |text: &str, freshness| {
        let shown = Props::from_iter([("key".to_owned(), text.to_owned())]);
        let resolved = aws.resolve(&providers, &shown, freshness);
        resolved.map(|(resolved, watch)| (resolved.reveal()["key"].clone(), watch))
    };
    let current = |text| resolve(text, Freshness::Current);

    store(r#"{"k":"one"}"#);
    let (value, mut watch) = current("${p:db:k}").unwrap();
    assert_eq!(value, "one");
    store(r#"{"k":"one","other":"new"}"#);
    until(|| current("${p:db:other}").is_ok());
    assert!(!watch.has_changed());

    fail("AccessDeniedException");
    until(|| matches!(current("${p:db:k}"), Err(WorkerError::Config(_))));
    assert_eq!(resolve("${p:db:k}", Freshness::Cached).unwrap().0, "one");
    assert!(!watch.has_changed() && watch.warnings()[0].contains("AccessDenied"));

    fail("ThrottlingException");
    until(|| matches!(current("${p:db:k}"), Err(WorkerError::Client(_))));
    assert!(matches!(current("${p:new:k}"), Err(WorkerError::Client(_))));

    store(r#"{"k":"two"}"#);
    until(|| watch.has_changed());
    assert!(watch.warnings().is_empty());
    watch.disable();
    assert!(!watch.has_changed());

    fail("ThrottlingException");
    assert_eq!(current("${p:db:k}").unwrap().0, "two");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn an_accepted_reference_is_in_the_allow_list(text in "(a/|:a/)?(arn:|b|%2F|\\?ttl=1|[:/.%é]){0,6}") {
        for class in [SECRETS, PARAMETERS, OBJECTS] {
            if let Ok(reference) = parse(&format!("{class} param.allowlist.pattern=a/.*"), &text) {
                let name = reference.item.name;
                prop_assert!(name.starts_with("a/") && (class != OBJECTS || !name.contains("/../")));
            }
        }
    }
}
