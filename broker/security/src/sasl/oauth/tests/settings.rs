//! The list of issuers and Strimzi's options.

use super::*;
use crate::sasl::settings::{STRIMZI_LOGIN, STRIMZI_VALIDATOR};

const ENTRY: &str = r#"{"issuer":"a","jwks.url":"http://u:hunter2@127.0.0.1:1/","audience":"kafka","user.prefix":"a:"}"#;
const REQUIRED: &str =
    "oauth.jwks.endpoint.uri='http://127.0.0.1:1/' oauth.valid.issuer.uri=issuer";

fn strimzi(options: &str) -> Result<Validator, crate::SettingsError> {
    let entries = crate::jaas::parse(&format!("M required {options};")).unwrap();
    let handler = format!("sasl.server.callback.handler.class={STRIMZI_VALIDATOR}");
    Validator::with_jaas(&lookup(&handler), &entries)
}

#[test]
fn unusable_issuers_are_explained() {
    let changed = |changes| with(serde_json::from_str(ENTRY).unwrap(), changes);
    let one = |changes| format!("[{}]", changed(changes));
    let two = |changes| format!("[{ENTRY},{}]", changed(changes));
    let main = "sasl.oauthbearer.expected.issuer=a";
    for (value, expected) in [
        (ENTRY.to_owned(), "expected a JSON array"),
        (format!("[{ENTRY}"), "not JSON"),
        (
            "[\"hunter2\"]".to_owned(),
            "issuer 1: expected a JSON object",
        ),
        ("[]".to_owned(), "jwks.endpoint.url is required"),
        (one(json!({"audience": ""})), "audience is required"),
        (one(json!({"audience": []})), "audience must be a string"),
        (
            one(json!({"subject.prefx": "x:"})),
            "\"subject.prefx\" is not one of",
        ),
        (one(json!({"user.prefix": ""})), "must contain a colon"),
        (one(json!({"user.prefix": "adm"})), "must contain a colon"),
        (
            one(json!({"user.claim": "[*]"})),
            "user.claim: expected a claim",
        ),
        (
            one(json!({"jwks.url": "file:///no/such"})),
            "cannot read /no/such",
        ),
        (
            one(json!({"ssl.truststore.location": "/no/such"})),
            "/no/such",
        ),
        (two(json!({"user.prefix": "b:"})), "a is listed twice"),
        (
            two(json!({"issuer": "b", "user.prefix": "a:b:"})),
            "overlap",
        ),
        (
            two(json!({"issuer": "b", "user.prefix": "a", "subject.prefix": ":"})),
            "overlap",
        ),
        (
            format!("[{ENTRY}]\n{main}"),
            "jwks.endpoint.url is required",
        ),
        (
            format!("[{ENTRY}]\n{main}\nsasl.oauthbearer.jwks.endpoint.url=http://127.0.0.1:1/"),
            "a is also the value of sasl.oauthbearer.expected.issuer",
        ),
    ] {
        let settings = format!("ottla.oauth.issuers={value}");
        let error = Validator::new(&lookup(&settings)).err().expect(&value).0;
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{value}: {error}"
        );
    }
}

#[tokio::test]
async fn strimzis_options_decide_the_checks_and_the_user() {
    let (_, url) = provider(Some(json!({"keys": [jwk(&KEY, "a")]}))).await;
    let audience = "oauth.check.audience=yes oauth.client.id=broker";
    let names = "oauth.username.claim=\"['user.info'].name\" oauth.username.prefix='u-' \
                 oauth.fallback.username.claim=client_id oauth.fallback.username.prefix='c-'";
    let no_user = Err(TokenError::Claim("subject"));
    for (options, changes, expected) in [
        ("", json!({"aud": "any", "iat": null}), Ok("ann")),
        ("", json!({"sub": " admin"}), Ok(" admin")),
        ("", json!({"iss": "other"}), Err(TokenError::Issuer)),
        (
            "",
            json!({"exp": unix_seconds() - 1.0}),
            Err(TokenError::Expired),
        ),
        (
            "",
            json!({"typ": "Refresh", "token_type": "Bearer"}),
            Err(TokenError::Claim("typ")),
        ),
        (
            "oauth.check.access.token.type=false",
            json!({"typ": "ID"}),
            Ok("ann"),
        ),
        (
            "oauth.check.issuer=false oauth.valid.issuer.uri=''",
            json!({"iss": null}),
            Ok("ann"),
        ),
        (audience, json!({"aud": ["x", "broker"]}), Ok("ann")),
        (audience, json!({}), Err(TokenError::Audience)),
        (
            names,
            json!({"user.info": {"name": "bob"}, "client_id": "app"}),
            Ok("u-bob"),
        ),
        (names, json!({"client_id": "app"}), Ok("c-app")),
        (
            names,
            json!({"user.info": {"name": 7}, "client_id": "app"}),
            no_user,
        ),
        (names, json!({}), no_user),
    ] {
        let validator = strimzi(&format!(
            "{REQUIRED} oauth.jwks.endpoint.uri='{url}' {options}"
        ));
        let token = token("a", with(json!({"token_type": "Bearer"}), changes.clone()));
        let user = validator
            .unwrap()
            .validate(&token)
            .await
            .map(|token| token.subject);
        assert_eq!(user, expected.map(str::to_owned), "{options} {changes}");
    }
}

#[tokio::test]
async fn strimzis_keys_expire_during_an_outage() {
    let (provider, url) = provider(Some(json!({"keys": [jwk(&KEY, "a")]}))).await;
    let validator = strimzi(&format!("{REQUIRED} oauth.jwks.endpoint.uri='{url}'")).unwrap();
    let token = token("a", json!({"typ": "Bearer"}));
    let check = async || validator.validate(&token).await.err();
    assert_eq!(check().await, None);
    let keys = provider.lock().unwrap().document.take();
    skip(300).await;
    assert_eq!(check().await, None);
    assert_eq!(provider.lock().unwrap().requests.len(), 2);
    skip(60).await;
    assert_eq!(check().await, Some(TokenError::NoKeys));
    provider.lock().unwrap().document = keys;
    skip(10).await;
    assert_eq!(check().await, None);
}

#[test]
fn strimzis_options_are_honoured_or_refused() {
    for (options, expected) in [
        (
            "oauth.custom.claim.check='@.a'",
            "claim.check is not supported",
        ),
        ("oauth.introspection.endpoint.uri=x", "tokens must be JWTs"),
        ("oauth.server.bearer.token=hunter2", "without credentials"),
        (
            "oauth.check.audiance=true",
            "did you mean oauth.check.audience?",
        ),
        ("oauth.check.audience=on", "expected true or false"),
        ("oauth.check.audience=true", "needs oauth.client.id"),
        (
            "oauth.valid.issuer.uri=''",
            "unless oauth.check.issuer is false",
        ),
        (
            "oauth.jwks.endpoint.uri=''",
            "oauth.jwks.endpoint.uri is required",
        ),
        (
            "oauth.jwks.refresh.seconds='600'",
            "less than oauth.jwks.expiry.seconds",
        ),
        (
            "oauth.fallback.username.claim=azp",
            "needs oauth.username.claim",
        ),
        ("oauth.ssl.truststore.location='/no/such'", "/no/such"),
    ] {
        let error = strimzi(&format!("{REQUIRED} {options}"))
            .err()
            .expect(options)
            .0;
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{options}: {error}"
        );
    }
    let entries = crate::jaas::parse(&format!("M required {REQUIRED};")).unwrap();
    let error = Validator::with_jaas(&lookup(""), &entries).err().unwrap().0;
    assert!(error.contains(STRIMZI_VALIDATOR), "{error}");
    let keys = format!(
        "sasl.server.callback.handler.class={STRIMZI_VALIDATOR}\nsasl.oauthbearer.expected.audience=kafka"
    );
    let error = Validator::with_jaas(&lookup(&keys), &entries)
        .err()
        .unwrap()
        .0;
    assert!(
        error.contains("which reads oauth.check.audience"),
        "{error}"
    );
}

fn strimzi_client(options: &str) -> Result<Client, crate::SettingsError> {
    Client::new(&lookup(&format!(
        "sasl.mechanism=OAUTHBEARER\nsasl.login.callback.handler.class={STRIMZI_LOGIN}\n\
         sasl.jaas.config=M required {options};"
    )))
}

#[tokio::test]
async fn strimzis_login_takes_its_options() {
    let (provider, url) = provider(Some(json!({"access_token": *TOKEN}))).await;
    let endpoint = format!("oauth.token.endpoint.uri='{url}'");
    let client = strimzi_client(&format!(
        "{endpoint} oauth.client.id=app oauth.client.secret=s oauth.sasl.extension.pool=a \
         oauth.max.token.expiry.seconds='100'"
    ));
    let client = client.unwrap();
    for (seconds, requests) in [(0, 1), (10, 1), (70, 2)] {
        skip(seconds).await;
        assert_eq!(client.token().await.unwrap().1, ["pool=a"]);
        assert_eq!(provider.lock().unwrap().requests.len(), requests);
    }
    for (options, expected) in [
        (
            "oauth.client.id=app",
            "needs oauth.client.id and oauth.client.secret",
        ),
        (
            "oauth.token.endpoint.uri=''",
            "needs oauth.token.endpoint.uri",
        ),
        (
            "oauth.token.endpoint.uri='file:///token'",
            "must start with https: or http:",
        ),
        (
            "oauth.refresh.token=hunter2",
            "oauth.refresh.token is not supported",
        ),
        (
            "oauth.access.token=hunter2",
            "set oauth.access.token.location",
        ),
    ] {
        let error = strimzi_client(&format!("{endpoint} {options}"))
            .err()
            .expect(options)
            .0;
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{options}: {error}"
        );
    }
}

#[test]
fn claim_paths_have_only_names() {
    for text in ["[a].[b-1]", "['a']['b-1']", "['a'].['b-1']", "['a'].b-1"] {
        assert_eq!(claims::parse_path("", text).unwrap(), ["a", "b-1"]);
    }
    assert_eq!(claims::parse_path("", "a.b").unwrap(), ["a.b"]);
    for text in [
        "['a'][0]",
        "['a'].*",
        "['a']..b",
        "['a','b']",
        "['a']b",
        "['a",
    ] {
        assert!(claims::parse_path("", text).is_err(), "{text}");
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn a_claim_path_is_made_of_its_text(text in mutated("['a.b'].[c].d")) {
        let text = String::from_utf8_lossy(&text);
        if let Ok(path) = claims::parse_path("", &text) {
            prop_assert!(!path.is_empty() && path.iter().all(|name| text.contains(name)));
        }
    }
}
