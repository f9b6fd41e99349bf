//! The TLS and SASL configuration of a client.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use ottla_security::{sasl, tls};

use crate::error::ConfigError;
use crate::settings::{protocol, tls_value};
use crate::stream::Stream;

/// Opens a stream to `HOST:PORT`, in place of TCP and TLS.
pub type Dialer = Arc<dyn Fn(&str) -> BoxFuture<'static, io::Result<Stream>> + Send + Sync>;

/// The default is plaintext without authentication.
#[derive(Clone, Default)]
pub struct Security {
    pub(crate) tls: Option<tls::Connector>,
    pub(crate) sasl: Option<sasl::Client>,
    pub(crate) dialer: Option<Dialer>,
}

impl Security {
    /// Reads `security.protocol`, `sasl.*` and `ssl.*` through `get`, and loads the files they name.
    pub fn from_properties<'a>(
        get: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Security, ConfigError> {
        let lookup = |key: &str| get(key).map(str::to_owned);
        let protocol = protocol(&lookup)?;
        Ok(Security {
            sasl: protocol
                .starts_with("SASL")
                .then(|| sasl::Client::new(&lookup))
                .transpose()?,
            tls: protocol
                .ends_with("SSL")
                .then(|| tls::Connector::new(&|key| tls_value(&lookup, key)))
                .transpose()?,
            dialer: None,
        })
    }

    #[doc(hidden)]
    pub fn with_dialer(self, dialer: Option<Dialer>) -> Security {
        Security { dialer, ..self }
    }

    pub fn tls(&self) -> Option<&tls::Connector> {
        self.tls.as_ref()
    }

    pub fn sasl(&self) -> Option<&sasl::Client> {
        self.sasl.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::lookup;

    #[test]
    fn invalid_settings_are_explained() {
        for (text, expected) in [
            ("security.protocol=TLS", "TLS is not known"),
            ("security.protocol=SASL_SSL", "GSSAPI"),
            (
                "security.protocol=SASL_SSL\nsasl.mechanisms=OAUTHBEARER",
                "sasl.oauthbearer.token.endpoint.url",
            ),
            (
                "security.protocol=SASL_SSL\nsasl.mechanism=AWS_MSK_IAM",
                "use SCRAM-SHA-512 on port 9096",
            ),
            (
                "security.protocol=SASL_SSL sasl.password=secret",
                "security.protocol=SASL_SSL... is not known",
            ),
            (
                "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN",
                "sasl.username",
            ),
            (
                "security.protocol=SSL\nssl.ca.location=/no/such",
                "/no/such",
            ),
            (
                "security.protocol=SSL\nssl.truststore.location=Cargo.toml",
                "not a JKS, PKCS #12 or PEM file",
            ),
            (
                "security.protocol=SSL\nssl.ca.pem=text",
                "no PEM certificate",
            ),
            (
                "security.protocol=SSL\nssl.key.pem=text",
                "both a certificate and a key",
            ),
            (
                "security.protocol=SSL\nssl.certificate.pem=text\nssl.key.pem=-----BEGIN ENCRYPTED PRIVATE KEY----- -----END ENCRYPTED PRIVATE KEY-----",
                "ssl.key.password",
            ),
        ] {
            let error = Security::from_properties(lookup(text)).err().unwrap();
            assert!(error.to_string().contains(expected), "{text}: {error}");
        }
    }
}
