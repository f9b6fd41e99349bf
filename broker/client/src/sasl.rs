//! SASL authentication with PLAIN and SCRAM.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use crate::connection::Connection;
use crate::error::ErrorKind;
use crate::scram::{Hash, Scram};

/// Of SaslHandshake and SaslAuthenticate. Every broker since Kafka 2.2 has it, so it is not negotiated.
const VERSION: i16 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    Scram(Hash),
}

impl Mechanism {
    pub fn from_name(name: &str) -> Option<Mechanism> {
        let all = [
            Mechanism::Plain,
            Mechanism::Scram(Hash::Sha256),
            Mechanism::Scram(Hash::Sha512),
        ];
        all.into_iter().find(|mechanism| mechanism.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(Hash::Sha512) => "SCRAM-SHA-512",
        }
    }
}

#[derive(Clone)]
pub struct Sasl {
    pub mechanism: Mechanism,
    pub user: String,
    pub password: String,
}

impl Sasl {
    pub async fn authenticate(
        &self,
        connection: &mut Connection,
        timeout: Duration,
    ) -> Result<(), ErrorKind> {
        let mechanism = StrBytes::from_static_str(self.mechanism.name());
        let request = SaslHandshakeRequest::default().with_mechanism(mechanism);
        let response = connection.exchange(VERSION, &request, timeout).await?;
        let offered: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
        let detail =
            (!offered.is_empty()).then(|| format!("the broker offers {}", offered.join(", ")));
        self.check(response.error_code, detail)?;

        let Mechanism::Scram(hash) = self.mechanism else {
            let message = format!("\0{}\0{}", self.user, self.password);
            return self.send(connection, message, timeout).await.map(drop);
        };
        let malformed = |why: &str| ErrorKind::Malformed(why.to_owned());
        let nonce = format!("{:032x}", rand::random::<u128>());
        let scram = Scram::new(hash, &self.user, &self.password, nonce);
        let server_first = self.send(connection, scram.client_first(), timeout).await?;
        let (client_final, signature) = scram.client_final(&server_first).map_err(malformed)?;
        let server_final = self.send(connection, client_final, timeout).await?;
        signature.verify(&server_final).map_err(malformed)
    }

    /// Sends one SASL message and returns the broker's.
    async fn send(
        &self,
        connection: &mut Connection,
        message: String,
        timeout: Duration,
    ) -> Result<String, ErrorKind> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = connection.exchange(VERSION, &request, timeout).await?;
        let detail = response.error_message.filter(|text| !text.is_empty());
        self.check(response.error_code, detail.map(|text| text.to_string()))?;
        String::from_utf8(response.auth_bytes.into())
            .map_err(|_| ErrorKind::Malformed("the SASL message is not UTF-8".into()))
    }

    fn check(&self, error_code: i16, detail: Option<String>) -> Result<(), ErrorKind> {
        match ResponseError::try_from_code(error_code) {
            None => Ok(()),
            Some(error) => Err(ErrorKind::Authentication {
                mechanism: self.mechanism.name(),
                user: self.user.clone(),
                error,
                detail,
            }),
        }
    }
}
