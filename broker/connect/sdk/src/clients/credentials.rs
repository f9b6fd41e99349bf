//! The certificates and logins that one task depends on.

use std::sync::Arc;

use ottla_connect::config::Props;
use tokio::runtime::Handle;

use super::certificates::Certificates;
use super::client::KafkaConfig;
use super::http::tls;
use super::login::Verdict;

#[derive(Default)]
pub struct Credentials {
    kafka: Vec<KafkaConfig>,
    https: Vec<Arc<Certificates>>,
}

impl Credentials {
    /// Covers the clients of these configurations and of their clones, and the HTTPS stores that the connector names.
    pub fn of(kafka: &[&KafkaConfig], connector: &Props) -> Credentials {
        let secured = kafka.iter().copied().filter(|config| config.is_secured());
        Credentials {
            kafka: secured.cloned().collect(),
            https: tls::named_in(connector),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.kafka.is_empty() && self.https.is_empty()
    }

    /// Increases when a key store or trust store changes.
    pub fn version(&self) -> u64 {
        let https = self.https.iter().map(|stores| stores.current().version);
        https
            .chain(self.kafka.iter().map(KafkaConfig::version))
            .sum()
    }

    /// Whether the brokers refuse a client. Configurations without a client are not checked. Never blocks.
    pub fn verdict(&self, runtime: &Handle) -> Verdict {
        let mut overall = Verdict::NotRefused;
        for config in &self.kafka {
            match config.verdict(runtime) {
                Verdict::NotRefused => {}
                Verdict::Pending => overall = Verdict::Pending,
                refused @ Verdict::Refused(_) => return refused,
            }
        }
        overall
    }
}
