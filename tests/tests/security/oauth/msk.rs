//! Clients that still log in as they did at Amazon MSK.

use base64::Engine;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};
use kafka_protocol::messages::SaslHandshakeRequest;
use ottla_tests::broker::Broker;
use ottla_tests::client::{Connection, code, text};
use serde_json::{Value, json};

use super::refusal;
use crate::security::audit::{REFUSALS, recorded};

const REMEDY: &str = "log in with OAUTHBEARER and a token from sts:GetWebIdentityToken";
/// As AWS's signer libraries build it.
const PRESIGNED: &str = "https://kafka.us-east-1.amazonaws.com/?Action=kafka-cluster%3AConnect\
    &X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIDEXAMPLE%2F20260101%2Fus-east-1%2Fkafka-cluster%2Faws4_request\
    &X-Amz-Date=20260101T000000Z&X-Amz-Expires=900&X-Amz-SignedHeaders=host&X-Amz-Security-Token=session-canary\
    &X-Amz-Signature=signature-canary&User-Agent=aws-msk-iam-sasl-signer-python%2F1.0.1";

#[tokio::test]
async fn both_formats_are_refused_with_the_remedy() {
    let (broker, security) = Broker::start_secured(&[]).await;
    let address = broker.address;
    for version in [0, 1] {
        let mut connection = Connection::open_as(address, &security.tls()).await.unwrap();
        let request = SaslHandshakeRequest::default().with_mechanism(text("AWS_MSK_IAM"));
        let response = connection.call(version, &request).await.unwrap();
        assert_eq!(response.error_code, code::UNSUPPORTED_SASL_MECHANISM);
        let (advice, enabled) = response.mechanisms.split_last().unwrap();
        assert!(
            advice.contains(REMEDY) && enabled.len() == 4,
            "{response:?}"
        );
        connection.wait_until_closed().await.unwrap();
    }
    let token = URL_SAFE_NO_PAD.encode(PRESIGNED);
    for token in [&token, &URL_SAFE.encode(format!("{PRESIGNED}1"))] {
        let message = refusal(address, security.tls(), token).await;
        let status: Value = serde_json::from_str(&message).unwrap();
        assert_eq!(status["status"], "invalid_token");
        assert!(message.contains(REMEDY), "{message}");
    }
    let mut written = String::new();
    for mechanism in ["none", "OAUTHBEARER"] {
        let record = recorded(address, REFUSALS, json!({"mechanism": mechanism})).await;
        assert!(record.to_string().contains(REMEDY), "{record}");
        written += &record.to_string();
        let is_logged = |line: &str| line.contains(mechanism) && line.contains(REMEDY);
        assert!(broker.log().lines().any(is_logged), "{}", broker.log());
    }
    written += &broker.log();
    for secret in [&token[..24], "canary", "AKIDEXAMPLE"] {
        assert!(!written.contains(secret), "{written}");
    }
}
