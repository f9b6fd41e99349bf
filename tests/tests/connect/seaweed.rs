//! SeaweedFS, an S3 server. Tests inspect its objects through the filer, bypassing the S3 API.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use ottla_tests::installed;
use ottla_tests::proxy::is_incomplete;
use serde_json::{Value, json};
use uuid::Uuid;

use super::server::Server;

const START_WAIT: Duration = Duration::from_secs(90);
const READ_WAIT: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_millis(50);
pub const ACCESS_KEY: &str = "ottla-test";
pub const SECRET_KEY: &str = "ottla-test-secret";

pub fn run(program: &Path, arguments: &[&str]) {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output();
    let output = output.unwrap_or_else(|e| panic!("{}: {e}", program.display()));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{} {arguments:?}: {error}",
        program.display()
    );
}

/// Writes the file of these users and the administrator.
fn write_identities(server: &Server<8>, mut all: Vec<Value>) -> PathBuf {
    let credentials = json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
    all.push(json!({"name": "t", "credentials": credentials, "actions": ["Admin"]}));
    let path = server.directory.join("s3.json");
    std::fs::write(&path, json!({"identities": all}).to_string()).expect("a file");
    path
}

fn command(server: &Server<8>) -> Command {
    let identities = write_identities(server, Vec::new());
    let mut command = Command::new(installed("seaweedfs").join("bin/weed"));
    command
        .args([
            "-vmodule=s3api_server=1",
            "server",
            "-master.telemetry=false",
        ])
        .args(["-ip=127.0.0.1", "-ip.bind=127.0.0.1"])
        .args(["-filer", "-s3", "-s3.port.iceberg=0"])
        // Each bucket takes up to seven volumes.
        .args(["-master.volumeSizeLimitMB=64", "-volume.max=500"])
        .arg(format!("-dir={}", server.directory.display()))
        .arg(format!("-s3.config={}", identities.display()));
    let (http, grpc) = server.addresses.split_at(4);
    for (index, service) in ["s3", "filer", "master", "volume"].iter().enumerate() {
        command.arg(format!("-{service}.port={}", http[index].port()));
        command.arg(format!("-{service}.port.grpc={}", grpc[index].port()));
    }
    command
}

/// A new, empty bucket and its server.
pub struct Seaweed {
    server: Server<8>,
    pub bucket: String,
}

impl Seaweed {
    /// On the server that tests share.
    pub fn start() -> Seaweed {
        Seaweed::on(Server::shared("seaweedfs", command))
    }

    /// On a server that the test may kill.
    pub fn start_private() -> Seaweed {
        Seaweed::on(Server::private(command))
    }

    fn on(server: Server<8>) -> Seaweed {
        let bucket = format!("archive-{}", Uuid::new_v4().simple());
        let seaweed = Seaweed { server, bucket };
        seaweed.wait_until_up();
        seaweed.create_bucket();
        seaweed
    }

    /// On the same server. It is not created yet.
    pub fn other_bucket(&self, name: &str) -> Seaweed {
        let (server, bucket) = (self.server.view(), name.to_owned());
        Seaweed { server, bucket }
    }

    /// Returns once a private server has these users beside the administrator.
    pub fn set_identities(&self, all: Vec<Value>) {
        let reloads = || {
            self.server
                .log()
                .matches("identities from config file")
                .count()
        };
        let (before, began) = (reloads(), Instant::now());
        write_identities(&self.server, all);
        self.server.signal(Signal::SIGHUP);
        while reloads() == before {
            assert!(began.elapsed() < READ_WAIT, "the users were not reloaded");
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    pub fn create_bucket(&self) {
        let began = Instant::now();
        // A bucket is a folder of the filer.
        while self.request("POST", "", b"").is_none_or(|(s, _)| s >= 300) {
            assert!(began.elapsed() < START_WAIT, "no bucket");
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    /// Waits until it accepts writes. A master that has a volume assigns no space for 15 s after its start.
    /// A new one creates its first volume for the first assignment, so it takes two to find out.
    fn wait_until_up(&self) {
        let began = Instant::now();
        let [s3, _, master, ..] = self.server.addresses;
        let assigns = || matches!(http(master, "GET", "/dir/assign", b""), Some((200, _)));
        while http(s3, "GET", "/", b"").is_none() || !(0..2).all(|_| assigns()) {
            assert!(began.elapsed() < START_WAIT, "SeaweedFS accepts no writes");
            std::thread::sleep(LOOK_AGAIN);
        }
    }

    pub fn kill9(&mut self) {
        self.server.kill9();
    }

    pub fn restart(&mut self) {
        self.server.spawn(command(&self.server));
        self.wait_until_up();
    }

    /// A folder of the bucket, as `ottla audit verify` takes it.
    pub fn target(&self, folder: &str) -> String {
        format!("s3://{}/{folder}", self.bucket)
    }

    pub fn address(&self) -> SocketAddr {
        self.server.addresses[0]
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address())
    }

    /// Asks the filer about a path in the bucket.
    fn request(&self, method: &str, path: &str, body: &[u8]) -> Option<(u16, Vec<u8>)> {
        let path = format!("/buckets/{}/{}", self.bucket, path.replace('%', "%25"));
        http(self.server.addresses[1], method, &path, body)
    }

    pub fn read(&self, key: &str) -> Vec<u8> {
        // A server that was killed a moment ago may not have all its parts back yet.
        let began = Instant::now();
        loop {
            let answer = self.request("GET", key, b"");
            match answer {
                Some((200, body)) => return body,
                Some((500.., _)) | None if began.elapsed() < READ_WAIT => {
                    std::thread::sleep(LOOK_AGAIN);
                }
                answer => panic!("{key}: {:?}", answer.map(|(status, _)| status)),
            }
        }
    }

    /// Puts bytes under a name past the S3 API, as somebody does who damages what is there.
    pub fn overwrite(&self, key: &str, body: &[u8]) {
        // A busy server can fail the first writes to a new bucket.
        let began = Instant::now();
        loop {
            match self.request("PUT", key, body).map(|(status, _)| status) {
                Some(200..300) => return,
                Some(500..) if began.elapsed() < START_WAIT => std::thread::sleep(LOOK_AGAIN),
                status => panic!("{key}: {status:?}"),
            }
        }
    }

    pub fn delete(&self, key: &str) {
        let answer = self.request("DELETE", key, b"");
        let status = answer.map(|(status, _)| status);
        assert!(matches!(status, Some(200..300)), "{key}: {status:?}");
    }

    /// Bytes of the objects in a folder, which has no others in it, and at most a thousand objects.
    pub fn stored_bytes(&self, folder: &str) -> u64 {
        let path = format!("{folder}/?limit=1000");
        let Some((200, body)) = self.request("GET", &path, b"") else {
            return 0;
        };
        let listing: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        let entries = listing["Entries"].as_array().into_iter().flatten();
        entries.filter_map(|entry| entry["FileSize"].as_u64()).sum()
    }

    /// Names of all objects.
    pub fn list(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut folders = vec![String::new()];
        while let Some(folder) = folders.pop() {
            let mut last = String::new();
            loop {
                let path = format!("{folder}?limit=1000&lastFileName={last}");
                let (status, body) = self.request("GET", &path, b"").expect("an answer");
                assert_eq!(status, 200, "{path}");
                let listing: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
                let entries = listing["Entries"].as_array().cloned().unwrap_or_default();
                for entry in &entries {
                    let full = entry["FullPath"].as_str().expect("a path");
                    let key = full
                        .trim_start_matches(&format!("/buckets/{}/", self.bucket))
                        .to_owned();
                    // The mode of a folder has Go's highest bit.
                    if entry["Mode"].as_u64().expect("a mode") & (1 << 31) != 0 {
                        folders.push(format!("{key}/"));
                    } else {
                        found.push(key);
                    }
                }
                if entries.len() < 1000 {
                    break;
                }
                last = listing["LastFileName"].as_str().expect("a name").to_owned();
            }
        }
        found.sort();
        found
    }
}

/// One request by HTTP/1.0, whose answer ends with the connection.
pub fn http(address: SocketAddr, method: &str, path: &str, body: &[u8]) -> Option<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5)).ok()?;
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .ok()?;
    // The filer makes a folder of a POST without a type.
    let kind = match body {
        [] => "",
        _ => "Content-Type: application/json\r\n",
    };
    let head = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nAccept: application/json\r\n{kind}\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).ok()?;
    stream.write_all(body).ok()?;
    let mut answer = Vec::new();
    let mut buffer = [0; 1 << 16];
    while is_incomplete(&answer, true) {
        match stream.read(&mut buffer).ok()? {
            0 => break,
            length => answer.extend_from_slice(&buffer[..length]),
        }
    }
    let _ = stream.shutdown(Shutdown::Write);
    stream.read_to_end(&mut answer).ok()?;
    let end = answer.windows(4).position(|w| w == b"\r\n\r\n")?;
    let head = String::from_utf8_lossy(&answer[..end]).into_owned();
    let status = head.split_whitespace().nth(1)?.parse().ok()?;
    Some((status, answer.split_off(end + 4)))
}
