//! TLS and SASL handshakes, against the mock broker.

use std::fs;
use std::process::Command;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ApiKey, HeartbeatRequest, HeartbeatResponse, RequestHeader, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::{Decodable, StrBytes};
use openssl::hash::MessageDigest;
use openssl::pkcs5::pbkdf2_hmac;
use openssl::pkey::PKey;
use openssl::sign::Signer;
use ottla_security::tls::Acceptor;

use super::mock::{self, reply};

/// A script that offers one mechanism. `step` returns the reply to a SASL message, or `None` to reject it.
fn sasl(
    mechanism: &'static str,
    mut step: impl FnMut(&str) -> Option<String> + Send,
) -> impl FnMut(&RequestHeader, Bytes) -> Vec<u8> + Send {
    move |header, mut body| {
        if header.request_api_key == ApiKey::SaslHandshake as i16 {
            let mut response = SaslHandshakeResponse::default()
                .with_mechanisms(vec![StrBytes::from_static_str(mechanism)]);
            if SaslHandshakeRequest::decode(&mut body, 1)
                .unwrap()
                .mechanism
                .as_str()
                != mechanism
            {
                response.error_code = ResponseError::UnsupportedSaslMechanism.code();
            }
            return reply(header, &response);
        }
        let request = SaslAuthenticateRequest::decode(&mut body, 1).unwrap();
        let mut response = SaslAuthenticateResponse::default();
        match step(str::from_utf8(&request.auth_bytes).unwrap()) {
            Some(message) => response.auth_bytes = message.into(),
            None => response.error_code = ResponseError::SaslAuthenticationFailed.code(),
        }
        reply(header, &response)
    }
}

fn plain() -> impl FnMut(&RequestHeader, Bytes) -> Vec<u8> + Send {
    sasl("PLAIN", |message| {
        (message == "\0ann\0secret").then(String::new)
    })
}

fn login(protocol: &str, mechanism: &str, password: &str) -> String {
    format!(
        "security.protocol={protocol}\nsasl.mechanism={mechanism}\nsasl.username=ann\nsasl.password={password}\n"
    )
}

/// Opens a connection and expects success, or an error with this text.
async fn expect(address: &str, properties: &str, error: Option<&str>) {
    let actual = mock::open(address, properties)
        .await
        .err()
        .map(|error| error.to_string());
    match (actual, error) {
        (Some(actual), Some(error)) => {
            assert!(
                actual.contains(error) && !actual.contains("secret"),
                "{actual}"
            );
        }
        (actual, error) => assert_eq!(actual.as_deref(), error, "{properties}"),
    }
}

#[tokio::test]
async fn plain_authentication() {
    for (mechanism, password, error) in [
        ("PLAIN", "secret", None),
        (
            "PLAIN",
            "wrong secret",
            Some("PLAIN authentication as ann failed"),
        ),
        ("SCRAM-SHA-256", "secret", Some("the broker offers PLAIN")),
    ] {
        let address = mock::start(None, plain()).await;
        expect(
            &address,
            &login("SASL_PLAINTEXT", mechanism, password),
            error,
        )
        .await;
    }
}

#[tokio::test]
async fn a_connection_logs_in_again_before_its_session_expires() {
    const HOUR_MS: i64 = 3_600_000;
    let (sender, requests) = std::sync::mpsc::channel();
    let address = mock::start(None, move |header, _| {
        let key = ApiKey::try_from(header.request_api_key).unwrap();
        sender.send(key).unwrap();
        match key {
            ApiKey::SaslHandshake => reply(header, &SaslHandshakeResponse::default()),
            ApiKey::SaslAuthenticate => {
                let response = SaslAuthenticateResponse::default();
                reply(header, &response.with_session_lifetime_ms(10 * HOUR_MS))
            }
            ApiKey::ApiVersions => mock::versions(header, ApiKey::Heartbeat, 0, 0),
            _ => reply(header, &HeartbeatResponse::default()),
        }
    })
    .await;
    let properties = login("SASL_PLAINTEXT", "PLAIN", "secret");
    let mut connection = mock::open(&address, &properties).await.unwrap();
    for (hours, logins) in [(0, 1), (7, 0), (2, 1), (7, 0), (20, 1)] {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(hours * 3600)).await;
        tokio::time::resume();
        let request = HeartbeatRequest::default();
        connection
            .call(0..=0, &request, mock::TIMEOUT)
            .await
            .unwrap();
        let sent = requests
            .try_iter()
            .filter(|key| *key == ApiKey::SaslAuthenticate);
        assert_eq!(sent.count(), logins, "after {hours} hours");
    }
}

#[tokio::test]
async fn scram_verifies_the_broker() {
    fn mac(key: &[u8], message: &[u8]) -> Vec<u8> {
        let key = PKey::hmac(key).unwrap();
        let mut signer = Signer::new(MessageDigest::sha256(), &key).unwrap();
        signer.sign_oneshot_to_vec(message).unwrap()
    }
    for (stored, error) in [
        ("secret", None),
        ("other", Some("server signature is wrong")),
    ] {
        let mut transcript = String::new();
        let script = sasl("SCRAM-SHA-256", move |message| {
            if let Some(bare) = message.strip_prefix("n,,") {
                let challenge = format!("r={}x,s=c2FsdA==,i=4096", bare.strip_prefix("n=ann,r=")?);
                transcript = format!("{bare},{challenge},");
                return Some(challenge);
            }
            transcript += message.split_once(",p=")?.0;
            let (mut salted, sha256) = ([0; 32], MessageDigest::sha256());
            pbkdf2_hmac(stored.as_bytes(), b"salt", 4096, sha256, &mut salted).unwrap();
            let server_key = mac(&salted, b"Server Key");
            Some(format!(
                "v={}",
                STANDARD.encode(mac(&server_key, transcript.as_bytes()))
            ))
        });
        let address = mock::start(None, script).await;
        expect(
            &address,
            &login("SASL_PLAINTEXT", "SCRAM-SHA-256", "secret"),
            error,
        )
        .await;
    }
}

#[tokio::test]
async fn tls_verifies_the_certificate_and_the_host() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store.pem");
    let trust = format!("ssl.truststore.location={}\n", path.display());
    let keystore = format!("{trust}ssl.keystore.location={}", path.display());
    let any_host = format!("{trust}ssl.endpoint.identification.algorithm=");
    for (name, properties, error) in [
        ("IP:127.0.0.1", trust.as_str(), None),
        ("IP:127.0.0.1", &keystore, None),
        ("IP:127.0.0.1", "", Some("self-signed certificate")),
        ("DNS:other.invalid", &trust, Some("mismatch")),
        ("DNS:other.invalid", &any_host, None),
    ] {
        let output = Command::new("openssl")
            .args(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x"
                    .split(' '),
            )
            .args([
                "-keyout",
                "key.pem",
                "-addext",
                &format!("subjectAltName={name}"),
            ])
            .current_dir(&directory)
            .output()
            .expect("openssl is installed");
        assert!(output.status.success(), "{output:?}");
        let key = fs::read(directory.path().join("key.pem")).unwrap();
        fs::write(&path, [&output.stdout[..], &key].concat()).unwrap();
        let store =
            |key: &str| (key == "ssl.keystore.location").then(|| path.display().to_string());
        let address = mock::start(Some(Acceptor::new(&store).unwrap()), plain()).await;
        expect(
            &address,
            &(login("SASL_SSL", "PLAIN", "secret") + properties),
            error,
        )
        .await;
    }
}
