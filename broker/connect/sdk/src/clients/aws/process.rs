//! Credentials from a profile's `credential_process`. The SDK's provider cannot kill a command that hangs.

use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use ottla_connect::config::Secret;
use serde_json::Value;
use tokio::process::Command;

use super::errors::{AwsError, MESSAGE_CHARS_MAX};
use super::session::{Issuer, Session, expiration};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Process {
    profile: String,
    command: Secret,
}

/// Kills a process group when it is dropped.
struct Running(Option<u32>);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(id) = self.0 {
            let _ = killpg(Pid::from_raw(id as i32), Signal::SIGKILL);
        }
    }
}

impl Process {
    pub fn new(profile: &str, command: &str) -> Process {
        Process {
            profile: profile.to_owned(),
            // A continuation line holds more arguments, not another command.
            command: Secret::new(command.replace('\n', " ")),
        }
    }

    async fn run(&self) -> Result<Value, String> {
        let child = Command::new("sh")
            .args(["-c", self.command.reveal()])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(|error| format!("failed to start sh: {error}"))?;
        let mut running = Running(child.id());
        let output = tokio::time::timeout(TIMEOUT, child.wait_with_output())
            .await
            .map_err(|_| format!("it did not exit within {TIMEOUT:?}, and was killed"))?
            .map_err(|error| error.to_string())?;
        // A command that exits may leave an agent running on purpose.
        running.0.take();
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(format!(
                "{}: {:.MESSAGE_CHARS_MAX$}",
                output.status,
                errors.trim()
            ));
        }
        let json = serde_json::from_slice::<Value>(&output.stdout).ok();
        json.filter(|json| json["Version"] == 1)
            .ok_or_else(|| "its output is not a JSON object with Version 1".to_owned())
    }
}

#[async_trait]
impl Issuer for Process {
    fn name(&self) -> String {
        format!("credential_process of profile {}", self.profile)
    }

    async fn issue(&self) -> Result<Session, AwsError> {
        let json = self.run().await.map_err(AwsError::permanent)?;
        let field = |name: &str| json[name].as_str();
        Session::new(
            field("AccessKeyId").unwrap_or_default(),
            field("SecretAccessKey").unwrap_or_default(),
            field("SessionToken"),
            field("Expiration").map(expiration).transpose()?,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::fs::read_to_string;

    use super::*;

    #[tokio::test]
    async fn a_command_that_hangs_is_killed_with_its_children() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let command = format!("sleep 600 & echo $! > '{}'; wait", file.path().display());
        let issuing = tokio::spawn(async move { Process::new("p", &command).run().await });
        let pause = || tokio::time::sleep(Duration::from_millis(10));
        while !read_to_string(&file).unwrap().ends_with('\n') {
            pause().await;
        }
        tokio::time::pause();
        assert!(issuing.await.unwrap().unwrap_err().contains("was killed"));
        tokio::time::resume();
        let path = format!("/proc/{}/cmdline", read_to_string(&file).unwrap().trim());
        let ended = async {
            while read_to_string(&path).is_ok_and(|command| !command.is_empty()) {
                pause().await;
            }
        };
        tokio::time::timeout(TIMEOUT, ended).await.unwrap();
    }
}
