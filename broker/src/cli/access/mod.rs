//! `ottla access`: makes the users, ACLs, quotas and topics of a cluster match a file, through Kafka's admin APIs.

mod file;
mod iam;
mod quotas;
mod topics;
mod users;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use kafka_protocol::ResponseError::{InvalidReplicationFactor, TopicAlreadyExists};
use ottla_admin::{Cluster, Error, Result, acls};
use ottla_client::Backoff;
use ottla_proto::limits::{ADMIN_BACKOFF_MAX_MS, ADMIN_LOOK_MS};

use self::file::Wanted;
use super::admin_client::{ClientOptions, runtime};

const OWNER_VARIABLE: &str = "OTTLA_ACCESS_OWNER";

#[derive(Subcommand)]
pub enum Command {
    /// Create, update and delete the users in a JSON file, and give each exactly the ACLs listed there.
    ///
    /// Other users and their ACLs stay as they are. The file can also declare topics, and the cluster's quotas.
    Apply {
        file: PathBuf,
        #[command(flatten)]
        options: ClientOptions,
        /// Retry temporary errors for this long, for a cluster that is starting.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        timeout_seconds: u32,
        /// Also delete the users that were applied under this name before, and that the file no longer lists [default:
        /// $OTTLA_ACCESS_OWNER]
        #[arg(long, value_name = "NAME")]
        owner: Option<String>,
    },
    /// Turn the IAM policies of an Amazon MSK client into a file for `ottla access apply`. Needs no cluster.
    ///
    /// The ACLs never allow more than the policies. What they cannot express is left out and listed on standard error.
    /// Exit code 0: nothing was left out; 1: the file was printed, but something was left out; 2: no file was printed.
    ImportIam(iam::Arguments),
}

pub fn run(command: Command) -> ExitCode {
    match command {
        Command::Apply {
            file,
            options,
            timeout_seconds,
            owner,
        } => {
            let owner = owner.or_else(|| std::env::var(OWNER_VARIABLE).ok());
            let owner = owner.as_deref().filter(|name| !name.is_empty());
            match apply_file(&file, &options, timeout_seconds, owner) {
                Ok(()) => ExitCode::SUCCESS,
                Err(message) => super::fail(&message),
            }
        }
        Command::ImportIam(arguments) => iam::run(&arguments),
    }
}

fn apply_file(
    file: &Path,
    options: &ClientOptions,
    timeout_seconds: u32,
    owner: Option<&str>,
) -> Result<(), String> {
    let read = || file::read(file).map_err(|reason| format!("{}: {reason}", file.display()));
    let mut wanted = read()?;
    let cluster = options.cluster().map_err(|error| error.to_string())?;
    let runtime = runtime().map_err(|error| error.to_string())?;
    let deadline = Instant::now() + Duration::from_secs(timeout_seconds.into());
    let ms = Duration::from_millis;
    let mut backoff = Backoff::new(ms(ADMIN_LOOK_MS), ms(ADMIN_BACKOFF_MAX_MS));
    loop {
        let errors = runtime.block_on(apply(&cluster, &wanted, owner));
        let errors = errors.unwrap_or_else(|error| vec![error]);
        if errors.is_empty() {
            return Ok(());
        }
        let message = Vec::from_iter(errors.iter().map(Error::to_string)).join("; ");
        if !errors.iter().any(is_temporary) || Instant::now() >= deadline {
            return Err(message);
        }
        eprintln!("ottla: {message}; retrying");
        std::thread::sleep(backoff.next_delay());
        // A long wait must not end by applying an outdated file. A pipe can be read only once.
        if file.is_file() {
            wanted = read()?;
        }
    }
}

/// A rolling restart may be turning the authorizer on, brokers may still be joining, and a client can create a topic first.
fn is_temporary(error: &Error) -> bool {
    error.is_retriable()
        || acls::lacks_authorizer(error)
        || matches!(
            error.code(),
            Some(InvalidReplicationFactor | TopicAlreadyExists)
        )
}

/// Returns the errors of quotas and topics, which do not stop each other.
async fn apply(cluster: &Cluster, wanted: &Wanted, owner: Option<&str>) -> Result<Vec<Error>> {
    if wanted.has_users {
        users::apply(cluster, wanted, owner).await?;
    }
    let mut errors = Vec::new();
    if let Some(wanted) = &wanted.quotas {
        errors.extend(quotas::apply(cluster, wanted).await.err());
    }
    if !wanted.topics.is_empty() {
        errors.extend(topics::apply(cluster, &wanted.topics).await?);
    }
    Ok(errors)
}
