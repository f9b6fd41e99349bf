//! The users of the S3 server, and the files from which connectors read their secrets.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde_json::{Value, json};

use crate::connect::seaweed::Seaweed;

pub struct Logins<'a> {
    pub seaweed: &'a Seaweed,
    files: tempfile::TempDir,
    identities: Mutex<BTreeMap<String, Value>>,
}

impl<'a> Logins<'a> {
    pub fn new(seaweed: &'a Seaweed) -> Logins<'a> {
        Logins {
            seaweed,
            files: tempfile::tempdir().expect("a directory"),
            identities: Mutex::default(),
        }
    }

    pub fn directory(&self) -> &str {
        self.files.path().to_str().expect("text")
    }

    /// What a connector's configuration says to get the file's value.
    pub fn reference(&self, file: &str) -> String {
        format!("${{directory:{}:{file}}}", self.directory())
    }

    pub fn write(&self, file: &str, value: &str) {
        let new = tempfile::NamedTempFile::new_in(&self.files).expect("a file");
        std::fs::write(&new, value).expect("it is written");
        new.persist(self.files.path().join(file))
            .expect("it is renamed");
    }

    /// The access key is `key-USER`. The worker hides it in its log, so it must not be the connector's name.
    pub fn set(&self, user: &str, secret: &str, actions: &[&str]) {
        let credentials = json!([{"accessKey": format!("key-{user}"), "secretKey": secret}]);
        let mut all = self.identities.lock().unwrap();
        all.insert(
            user.into(),
            json!({"name": user, "credentials": credentials, "actions": actions}),
        );
        self.seaweed.set_identities(all.values().cloned().collect());
    }
}
