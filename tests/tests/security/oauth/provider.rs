//! An identity provider with Keycloak's paths and claims.

use std::pin::Pin;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openssl::ssl::{Ssl, SslAcceptor, SslMethod};
use ottla_tests::security::{Authority, SigningKey, claims, jwks};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_openssl::SslStream;

/// The secret of the client `NAME` is `NAME-secret`.
#[derive(Clone)]
pub struct Provider {
    pub issuer: String,
    pub key: SigningKey,
    /// The client and the body of each request that got a token.
    grants: Arc<Mutex<Vec<(String, String)>>>,
}

impl Provider {
    /// With an authority, it serves HTTPS.
    pub async fn start(authority: Option<&Authority>) -> Provider {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = authority.map_or("http", |_| "https");
        let provider = Provider {
            issuer: format!("{scheme}://{}/realms/demo", listener.local_addr().unwrap()),
            key: SigningKey::rs256("realm"),
            grants: Arc::default(),
        };
        let tls = authority.map(|authority| {
            let identity = authority.issue("CN=keycloak", &["127.0.0.1"]);
            let mut tls = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
            tls.set_certificate(&identity.certificate).unwrap();
            tls.set_private_key(&identity.key).unwrap();
            tls.build()
        });
        let server = provider.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (server, tls) = (server.clone(), tls.clone());
                tokio::spawn(async move {
                    let Some(tls) = tls else {
                        return server.serve(stream).await;
                    };
                    let mut stream = SslStream::new(Ssl::new(tls.context()).ok()?, stream).ok()?;
                    Pin::new(&mut stream).accept().await.ok()?;
                    server.serve(stream).await
                });
            }
        });
        provider
    }

    pub fn keys_url(&self) -> String {
        format!("{}/protocol/openid-connect/certs", self.issuer)
    }

    pub fn token_url(&self) -> String {
        format!("{}/protocol/openid-connect/token", self.issuer)
    }

    pub fn claims(&self, client: &str) -> Value {
        let mut claims = claims(&format!("id-of-{client}"), 300);
        claims["iss"] = json!(self.issuer);
        claims["aud"] = json!(["kafka", "account"]);
        claims["typ"] = json!("Bearer");
        claims["client_id"] = json!(client);
        claims["preferred_username"] = json!(format!("service-account-{client}"));
        claims
    }

    pub fn token(&self, client: &str) -> String {
        self.key.sign(&self.claims(client))
    }

    /// The body of the client's first token request.
    pub fn grant(&self, client: &str) -> Option<String> {
        let grants = self.grants.lock().unwrap();
        let found = grants.iter().find(|(name, _)| name == client);
        found.map(|(_, body)| body.clone())
    }

    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> Option<()> {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).await.ok()? > 2 {}
        let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").map_or(0, |n| n.parse().unwrap())];
        stream.read_exact(&mut body).await.ok()?;
        let basic = STANDARD.decode(header("authorization: Basic ").unwrap_or_default());
        let basic = String::from_utf8(basic.ok()?).ok()?;
        let (status, document) = match basic.split_once(':') {
            _ if head.starts_with("GET ") => ("200 OK", jwks(&[&self.key])),
            Some((client, secret)) if secret == format!("{client}-secret") => {
                let grant = (client.to_owned(), String::from_utf8(body).ok()?);
                self.grants.lock().unwrap().push(grant);
                (
                    "200 OK",
                    json!({"access_token": self.token(client)}).to_string(),
                )
            }
            _ => ("401 Unauthorized", String::new()),
        };
        let response = format!(
            "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{document}",
            document.len()
        );
        stream.write_all(response.as_bytes()).await.ok()
    }
}
