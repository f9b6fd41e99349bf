//! OpenSearch, from Maven Central, with a JDK from conda-forge.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::seaweed::http;
use super::server::Server;

const LOGGING: &str = include_str!("../../opensearch/log4j2.properties");
const START_WAIT: Duration = Duration::from_secs(300);
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Installs it, which takes longer than a test may.
pub fn installed() -> PathBuf {
    ottla_tests::installed("opensearch")
}

fn command(server: &Server<2>, settings: &[&str]) -> Command {
    let (installed, directory) = (installed(), &server.directory);
    std::fs::create_dir_all(directory.join("config")).expect("a directory");
    std::fs::write(directory.join("config/log4j2.properties"), LOGGING).expect("a file");
    let classes = format!("{0}/classes:{0}/jars/*", installed.display());
    let mut command = Command::new(installed.join("jdk/bin/java"));
    command
        .args(["-Xms512m", "-Xmx512m"])
        .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
        .args(["-cp", &classes, "OpenSearchServer"])
        .arg(directory)
        .args(server.addresses.map(|address| address.port().to_string()))
        .args(settings);
    command
}

pub struct OpenSearch {
    server: Server<2>,
    pub address: SocketAddr,
    settings: &'static [&'static str],
}

impl OpenSearch {
    /// The server that tests share: use index names that no other test uses, and change no cluster setting.
    pub fn start() -> OpenSearch {
        let server = Server::shared("opensearch", |server| command(server, &[]));
        OpenSearch::on(server, &[])
    }

    /// A server that the test may kill, with settings as `key=value`.
    pub fn start_private(settings: &'static [&'static str]) -> OpenSearch {
        let server = Server::private(|server| command(server, settings));
        OpenSearch::on(server, settings)
    }

    fn on(server: Server<2>, settings: &'static [&'static str]) -> OpenSearch {
        let search = OpenSearch {
            address: server.addresses[0],
            server,
            settings,
        };
        search.wait_until_up();
        search
    }

    fn wait_until_up(&self) {
        let began = Instant::now();
        let path = "/_cluster/health?wait_for_status=yellow&timeout=1s";
        while self
            .ask("GET", path, "")
            .is_none_or(|(status, _)| status != 200)
        {
            assert!(began.elapsed() < START_WAIT, "OpenSearch does not start");
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    pub fn kill9(&mut self) {
        self.server.kill9();
    }

    pub fn restart(&mut self) {
        self.server.spawn(command(&self.server, self.settings));
        self.wait_until_up();
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn ask(&self, method: &str, path: &str, body: &str) -> Option<(u16, Value)> {
        let (status, answer) = http(self.address, method, path, body.as_bytes())?;
        Some((status, serde_json::from_slice(&answer).unwrap_or_default()))
    }

    /// The answer to a request that must do.
    pub fn get(&self, path: &str) -> Value {
        let (status, answer) = self.ask("GET", path, "").expect("an answer");
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    /// A PUT that must succeed. The path has no leading slash.
    pub fn put(&self, path: &str, body: Value) {
        let (status, answer) = self
            .ask("PUT", &format!("/{path}"), &body.to_string())
            .expect("an answer");
        assert!(status < 300, "{path}: {answer}");
    }

    /// Returns the new write index.
    pub fn roll_over(&self, name: &str) -> String {
        let (status, answer) = self
            .ask("POST", &format!("/{name}/_rollover"), "")
            .expect("an answer");
        assert_eq!(status, 200, "{name}: {answer}");
        answer["new_index"].as_str().expect("a name").to_owned()
    }

    /// How many documents can be found in an index by now.
    pub fn count(&self, index: &str) -> u64 {
        self.ask("POST", &format!("/{index}/_refresh"), "");
        let found = self.ask("GET", &format!("/{index}/_count"), "");
        found.map_or(0, |(_, answer)| answer["count"].as_u64().unwrap_or(0))
    }

    pub async fn wait_for(&self, index: &str, count: u64, wait: Duration) {
        let began = Instant::now();
        loop {
            let found = self.count(index);
            assert!(found <= count, "{index} has {found} documents, not {count}");
            if found == count {
                return;
            }
            assert!(
                began.elapsed() < wait,
                "{index} has {found} of {count} documents"
            );
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// All documents of an index by id, with their versions.
    pub fn all(&self, index: &str) -> Vec<(String, i64, Value)> {
        let mut found = Vec::new();
        let mut after = Value::Null;
        loop {
            let mut query =
                serde_json::json!({"size": 2000, "sort": [{"_id": "asc"}], "version": true});
            if !after.is_null() {
                query["search_after"] = after;
            }
            let path = format!("/{index}/_search");
            let (status, answer) = self
                .ask("POST", &path, &query.to_string())
                .expect("an answer");
            assert_eq!(status, 200, "{answer}");
            let hits = answer["hits"]["hits"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            for hit in &hits {
                let id = hit["_id"].as_str().expect("an id").to_owned();
                let version = hit["_version"].as_i64().expect("a version");
                found.push((id, version, hit["_source"].clone()));
            }
            let Some(last) = hits.last().filter(|_| hits.len() == 2000) else {
                return found;
            };
            after = last["sort"].clone();
        }
    }
}
