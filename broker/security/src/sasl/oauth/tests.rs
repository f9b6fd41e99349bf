mod settings;

use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use openssl::bn::{BigNum, BigNumContext};
use openssl::ec::{EcGroup, EcKey};
use openssl::ecdsa::EcdsaSig;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::rsa::{Padding, Rsa};
use openssl::sign::{RsaPssSaltlen, Signer};
use proptest::prelude::*;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::validator::unix_seconds;
use super::*;
use crate::sasl::testing::{Store, block_on, lookup, mutated, seeded};
use crate::sasl::tests::run;
use crate::sasl::{Client, Mechanisms};

const RULES: &str =
    "sasl.oauthbearer.expected.issuer=issuer\nsasl.oauthbearer.expected.audience=kafka, other\n";

static KEY: LazyLock<PKey<Private>> = LazyLock::new(|| ec_key(Nid::X9_62_PRIME256V1));
static TOKEN: LazyLock<String> = LazyLock::new(|| token("a", json!({})));
static VALIDATOR: LazyLock<Validator> = LazyLock::new(|| validator(&[jwk(&KEY, "a")], ""));

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn ec_key(curve: Nid) -> PKey<Private> {
    PKey::from_ec_key(EcKey::generate(&EcGroup::from_curve_name(curve).unwrap()).unwrap()).unwrap()
}

fn jwk(key: &PKey<Private>, id: &str) -> Value {
    if let Ok(rsa) = key.rsa() {
        return json!({"kid": id, "kty": "RSA", "n": encode(rsa.n().to_vec()), "e": encode(rsa.e().to_vec())});
    }
    let (ec, mut x, mut y) = (
        key.ec_key().unwrap(),
        BigNum::new().unwrap(),
        BigNum::new().unwrap(),
    );
    ec.public_key()
        .affine_coordinates(
            ec.group(),
            &mut x,
            &mut y,
            &mut BigNumContext::new().unwrap(),
        )
        .unwrap();
    json!({"kid": id, "kty": "EC", "crv": format!("P-{}", key.bits()), "x": encode(x.to_vec()), "y": encode(y.to_vec())})
}

fn with(mut object: Value, changes: Value) -> Value {
    object
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    object
}

/// Signs valid claims with `changes`. The header decides the digest and the padding.
fn sign(key: &PKey<Private>, header: Value, changes: Value) -> String {
    let now = unix_seconds() as u64;
    let claims = with(
        json!({"iss": "issuer", "aud": "kafka", "sub": "ann", "iat": now, "exp": now + 3600}),
        changes,
    );
    let signed = format!(
        "{}.{}",
        encode(header.to_string()),
        encode(claims.to_string())
    );
    let algorithm = header["alg"].as_str().unwrap();
    let digest = MessageDigest::from_name(&format!("SHA{}", &algorithm[2..])).unwrap();
    let mut signer = Signer::new(digest, key).unwrap();
    if algorithm.starts_with("PS") {
        signer.set_rsa_padding(Padding::PKCS1_PSS).unwrap();
        signer
            .set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)
            .unwrap();
    }
    let mut signature = signer.sign_oneshot_to_vec(signed.as_bytes()).unwrap();
    if key.ec_key().is_ok() {
        let pair = EcdsaSig::from_der(&signature).unwrap();
        let size = key.bits().div_ceil(8) as i32;
        signature = [pair.r(), pair.s()]
            .map(|number| number.to_vec_padded(size).unwrap())
            .concat();
    }
    format!("{signed}.{}", encode(signature))
}

fn token(id: &str, changes: Value) -> String {
    sign(&KEY, json!({"alg": "ES256", "kid": id}), changes)
}

/// The file is deleted after the first read.
fn validator(keys: &[Value], extra: &str) -> Validator {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("\u{feff}{}\r\n", json!({ "keys": keys }))).unwrap();
    let settings = format!(
        "{RULES}sasl.oauthbearer.jwks.endpoint.url=file:{}\n{extra}",
        file.path().display()
    );
    Validator::new(&lookup(&settings)).unwrap()
}

fn subject(validator: &Validator, token: &str) -> Result<String, TokenError> {
    block_on(validator.validate(token)).map(|token| token.subject)
}

#[test]
fn the_key_decides_which_algorithms_are_accepted() {
    let [rsa, weak] =
        [2048, 1024].map(|bits| PKey::from_rsa(Rsa::generate(bits).unwrap()).unwrap());
    let [p384, p521, foreign] = [Nid::SECP384R1, Nid::SECP521R1, Nid::X9_62_PRIME256V1].map(ec_key);
    let hmac = PKey::hmac(&rsa.public_key_to_pem().unwrap()).unwrap();
    let keys = [
        jwk(&rsa, "rsa"),
        jwk(&weak, "weak"),
        jwk(&KEY, "p256"),
        jwk(&p384, "p384"),
        jwk(&p521, "p521"),
        with(jwk(&rsa, "only"), json!({"alg": "PS256"})),
        with(jwk(&rsa, "enc"), json!({"use": "enc"})),
        json!({"kid": "oct", "kty": "oct", "k": "AAAA"}),
    ];
    let validator = validator(&keys, "");
    let check = |key, alg: &str, id: &str| {
        subject(
            &validator,
            &sign(key, json!({"alg": alg, "kid": id}), json!({})),
        )
    };
    for algorithm in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"] {
        assert_eq!(
            check(&rsa, algorithm, "rsa").as_deref(),
            Ok("ann"),
            "{algorithm}"
        );
        assert_eq!(check(&rsa, algorithm, "only").is_ok(), algorithm == "PS256");
    }
    for (key, algorithm, id, error) in [
        (&*KEY, "ES256", "p256", None),
        (&p384, "ES384", "p384", None),
        (&p521, "ES512", "p521", None),
        (&p384, "ES256", "p384", Some(TokenError::Signature)),
        (&*KEY, "RS256", "p256", Some(TokenError::Signature)),
        (&rsa, "ES256", "rsa", Some(TokenError::Signature)),
        (&foreign, "ES256", "p256", Some(TokenError::Signature)),
        (&hmac, "HS256", "rsa", Some(TokenError::Algorithm)),
        (&weak, "RS256", "weak", Some(TokenError::UnknownKey)),
        (&rsa, "RS256", "enc", Some(TokenError::UnknownKey)),
    ] {
        assert_eq!(check(key, algorithm, id).err(), error, "{algorithm} {id}");
    }
    let with_header = |key, header| subject(&validator, &sign(key, header, json!({}))).err();
    assert_eq!(with_header(&KEY, json!({"alg": "ES256"})), None);
    assert_eq!(
        with_header(&KEY, json!({"alg": "ES256", "crit": ["b64"]})),
        Some(TokenError::Malformed)
    );
    assert_eq!(
        with_header(&foreign, json!({"alg": "ES256", "jwk": jwk(&foreign, "x")})),
        Some(TokenError::Signature)
    );
    let unsigned = format!(
        "{}.{}.",
        encode(r#"{"alg":"none"}"#),
        TOKEN.split('.').nth(1).unwrap()
    );
    assert_eq!(subject(&validator, &unsigned), Err(TokenError::Algorithm));
}

#[test]
fn claims_are_checked() {
    let now = unix_seconds();
    let validator = validator(&[jwk(&KEY, "a")], "sasl.oauthbearer.clock.skew.seconds=600");
    for (changes, error) in [
        (json!({"exp": now - 300.0, "nbf": now + 300.0}), None),
        (json!({"exp": 1e300, "aud": ["x", "other"]}), None),
        (json!({"exp": now - 601.0}), Some(TokenError::Expired)),
        (json!({"nbf": now + 900.0}), Some(TokenError::NotYetValid)),
        (json!({"nbf": "soon"}), Some(TokenError::Claim("nbf"))),
        (json!({"exp": null}), Some(TokenError::Claim("exp"))),
        (json!({"iat": null}), Some(TokenError::Claim("iat"))),
        (json!({"iss": "issuer/"}), Some(TokenError::Issuer)),
        (json!({"iss": null}), Some(TokenError::Issuer)),
        (json!({"aud": ["x"]}), Some(TokenError::Audience)),
        (json!({"aud": null}), Some(TokenError::Audience)),
        (json!({"sub": " "}), Some(TokenError::Claim("subject"))),
    ] {
        assert_eq!(
            subject(&validator, &token("a", changes.clone())).err(),
            error,
            "{changes}"
        );
    }
    let extra = "sasl.oauthbearer.expected.audience=\nsasl.oauthbearer.sub.claim.name=azp";
    let other = self::validator(&[jwk(&KEY, "a")], extra);
    assert_eq!(
        subject(&other, &token("a", json!({"azp": "app"}))),
        Err(TokenError::Audience)
    );
    assert_eq!(
        subject(&other, &token("a", json!({"azp": "app", "aud": null}))).as_deref(),
        Ok("app")
    );
}

/// An identity provider on loopback.
#[derive(Default)]
struct Provider {
    /// `None` responds with HTTP 503.
    document: Option<Value>,
    /// The Authorization header and the body of each request.
    requests: Vec<(String, String)>,
}

async fn provider(document: Option<Value>) -> (Arc<Mutex<Provider>>, String) {
    let provider = Arc::new(Mutex::new(Provider {
        document,
        requests: Vec::new(),
    }));
    let state = provider.clone();
    let respond = move |headers: axum::http::HeaderMap, body: String| async move {
        let mut state = state.lock().unwrap();
        let authorization = headers
            .get("authorization")
            .map_or("", |value| value.to_str().unwrap());
        state.requests.push((authorization.to_owned(), body));
        state
            .document
            .as_ref()
            .map(Value::to_string)
            .ok_or(axum::http::StatusCode::SERVICE_UNAVAILABLE)
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
    (provider, url)
}

async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn keys_rotate_at_a_limited_rate_and_outlive_an_outage() {
    let (provider, url) = provider(None).await;
    let publish = |id: Option<&str>| {
        provider.lock().unwrap().document = id.map(|id| json!({"keys": [jwk(&KEY, id)]}))
    };
    let fetches = || provider.lock().unwrap().requests.len();
    let settings = format!(
        "{RULES}sasl.oauthbearer.jwks.endpoint.url={url}\nsasl.oauthbearer.jwks.endpoint.retry.backoff.ms=100000\n\
         sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=200000"
    );
    let validator = Validator::new(&lookup(&settings)).unwrap();
    let check = async |id: &str| validator.validate(&token(id, json!({}))).await.err();

    assert_eq!(check("a").await, Some(TokenError::NoKeys));
    publish(Some("a"));
    assert_eq!((check("a").await, fetches()), (Some(TokenError::NoKeys), 1));
    skip(100).await;
    assert_eq!(tokio::join!(check("a"), check("a")), (None, None));
    publish(Some("b"));
    assert_eq!(
        (check("b").await, fetches()),
        (Some(TokenError::UnknownKey), 2)
    );
    skip(200).await;
    assert_eq!((check("a").await, fetches()), (None, 2));
    assert_eq!(
        (check("b").await, check("a").await, fetches()),
        (None, Some(TokenError::UnknownKey), 3)
    );

    publish(None);
    skip(3600).await;
    assert_eq!(
        (check("b").await, check("b").await, fetches()),
        (None, None, 4)
    );
    publish(Some("c"));
    skip(100).await;
    assert_eq!(check("c").await, None);
    // A withdrawn key ends with the cache, even if no token names its successor.
    publish(Some("d"));
    skip(3600).await;
    assert_eq!(check("c").await, Some(TokenError::UnknownKey));
}

#[tokio::test]
async fn a_client_gets_its_token_from_the_provider_or_a_file() {
    let (_, keys_url) = provider(Some(json!({"keys": [jwk(&KEY, "a")]}))).await;
    let settings = format!(
        "{RULES}sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url={keys_url}"
    );
    let server =
        Mechanisms::new(&lookup(&settings), "L", false, Arc::new(Store::default())).unwrap();
    let client = |url: &str| {
        let properties = format!(
            "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n\
             sasl.jaas.config=M required clientId=app clientSecret=hunter2 scope='a b&c' extension_pool=1;"
        );
        Client::new(&lookup(&properties)).unwrap()
    };

    let (tokens, url) = provider(Some(json!({"access_token": *TOKEN}))).await;
    let from_provider = client(&url);
    for _ in 0..2 {
        let login = run(&server, &from_provider).await.unwrap();
        assert!(login.principal.name() == "ann" && login.expires_at.is_some());
    }
    let basic = format!("Basic {}", STANDARD.encode("app:hunter2"));
    assert_eq!(
        tokens.lock().unwrap().requests,
        [(
            basic,
            "grant_type=client_credentials&scope=a+b%26c".to_owned()
        )]
    );
    tokens.lock().unwrap().document = None;
    skip(3000).await;
    assert!(from_provider.start().await.is_ok());
    skip(700).await;
    let error = from_provider.start().await.err().unwrap().0;
    assert!(error.contains("HTTP 503"), "{error}");

    let file = tempfile::NamedTempFile::new().unwrap();
    let from_file = client(&format!("file://{}", file.path().display()));
    std::fs::write(&file, token("a", json!({"exp": 1}))).unwrap();
    let failure = run(&server, &from_file).await.unwrap_err();
    assert_eq!(
        [failure.message, failure.cause],
        [INVALID_TOKEN, "the token has expired"]
    );
    std::fs::write(&file, format!("{}\r\n", *TOKEN)).unwrap();
    assert!(run(&server, &from_file).await.is_ok());
}

#[test]
fn an_authorization_id_must_be_the_subject() {
    for (id, is_accepted) in [("ann", true), ("admin", false)] {
        let message = format!("n,a={id},\x01host=h\x01auth=bearer  {}\x01\x01", *TOKEN);
        assert_eq!(
            matches!(block_on(check(&VALIDATOR, &message)), Ok(Step::Done { .. })),
            is_accepted
        );
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn only_the_intact_token_logs_in(message in mutated(client_message(&TOKEN, &[]))) {
        let message = String::from_utf8_lossy(&message);
        if let Ok(Step::Done { .. }) = block_on(check(&VALIDATOR, &message)) {
            prop_assert_eq!(parse_message(&message).unwrap().1, &*TOKEN);
        }
    }

    #[test]
    fn a_changed_header_invalidates_the_token(header in mutated(r#"{"alg":"ES256","kid":"a" }"#)) {
        let changed = format!("{}.{}", encode(header), TOKEN.split_once('.').unwrap().1);
        prop_assert_eq!(subject(&VALIDATOR, &changed).is_ok(), changed == *TOKEN);
    }

    #[test]
    fn no_key_set_panics(document in mutated(json!({"keys": [jwk(&KEY, "a")]}).to_string())) {
        let algorithm = keys::Algorithm::from_name("ES256").unwrap();
        for key in keys::parse_set(&document).unwrap_or_default() {
            prop_assert!(!key.verifies(algorithm, b"signed", &[0; 64]));
        }
    }
}
