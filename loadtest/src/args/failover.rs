//! The options of `failover`.

use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;

use super::{TargetArgs, parse_seconds};
use crate::client::cluster::LEADERS_TIMEOUT;
use crate::error::{LoadError, Result};
use crate::scenario::failover::FailoverPlan;
use crate::scenario::{Client, Target};

/// How soon the end of the command is noticed.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    #[arg(long, default_value = "loadtest")]
    pub topic: String,
    #[arg(long, default_value_t = 3)]
    pub replication_factor: i16,
    #[command(flatten)]
    pub writing: FailoverShapeArgs,
    /// What ends a broker, for sh; $LEADER is the HOST:PORT of partition 0's leader
    #[arg(long, value_name = "COMMAND")]
    pub command: String,
}

/// What `failover` sends; `compare` takes the same.
#[derive(Args, Clone)]
pub struct FailoverShapeArgs {
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub failover_partitions: u32,
    /// Between an acknowledgement and the partition's next record
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(..=60_000))]
    pub pause_ms: u64,
    /// For an answer; then the next is asked who leads
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    pub patience_ms: u64,
    /// Undisturbed, before the fault
    #[arg(long, default_value_t = 3.0, value_parser = parse_seconds)]
    pub before_seconds: f64,
    /// From the fault to the end
    #[arg(long, default_value_t = 20.0, value_parser = parse_seconds)]
    pub after_seconds: f64,
    /// What sends: the built-in client polls for the new leader every 20 ms, the others use their default retry settings
    #[arg(long, value_enum, default_value = "own")]
    pub client: Client,
}

impl FailoverArgs {
    pub fn plan(&self) -> Result<FailoverPlan> {
        let target = self.target.target()?;
        Ok(failover_plan(
            target,
            &self.topic,
            self.replication_factor,
            &self.writing,
        ))
    }

    /// Runs the command; one that lasts longer than the measurement is left alone.
    pub async fn fault(&self, leader: &str) -> Result<()> {
        let failed = |cause| LoadError::system("cannot run sh", cause);
        // The harness's own stdout holds the result.
        let mut shell = Command::new("sh")
            .args(["-c", &self.command])
            .env("LEADER", leader)
            .stdout(std::io::stderr())
            .spawn()
            .map_err(failed)?;
        let end = Instant::now() + Duration::from_secs_f64(self.writing.after_seconds);
        while Instant::now() < end {
            match shell.try_wait().map_err(failed)? {
                Some(status) if status.success() => break,
                Some(status) => {
                    let what = format!("--command, which should end a broker, failed: {status}");
                    return Err(LoadError::Usage(what));
                }
                None => tokio::time::sleep(LOOK_INTERVAL).await,
            }
        }
        Ok(())
    }
}

pub fn failover_plan(
    target: Target,
    topic: &str,
    replication_factor: i16,
    writing: &FailoverShapeArgs,
) -> FailoverPlan {
    FailoverPlan {
        target,
        topic: topic.to_string(),
        partitions: writing.failover_partitions,
        replication_factor,
        record_bytes: 1024,
        pause: Duration::from_millis(writing.pause_ms),
        patience: Duration::from_millis(writing.patience_ms),
        before: Duration::from_secs_f64(writing.before_seconds),
        after: Duration::from_secs_f64(writing.after_seconds),
        overtime: LEADERS_TIMEOUT,
        client: writing.client,
    }
}
