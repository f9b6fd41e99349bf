//! `ottla access`: makes the users and ACLs of a cluster match a file, through Kafka's admin APIs.

mod file;
mod iam;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Subcommand;
use ottla_admin::users::{self, Credential};
use ottla_admin::{Cluster, Result, acls};
use ottla_client::Backoff;
use ottla_proto::limits::{ADMIN_BACKOFF_MAX_MS, ADMIN_LOOK_MS};

use self::file::Wanted;
use super::admin_client::{ClientOptions, runtime};

#[derive(Subcommand)]
pub enum Command {
    /// Create, update and delete the users in a JSON file, and give each exactly the ACLs listed there.
    ///
    /// Other users and their ACLs stay as they are.
    Apply {
        file: PathBuf,
        #[command(flatten)]
        options: ClientOptions,
        /// Retry temporary errors for this long, for a cluster that is starting.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        timeout_seconds: u32,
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
        } => match apply_file(&file, &options, timeout_seconds) {
            Ok(()) => ExitCode::SUCCESS,
            Err(message) => super::fail(&message),
        },
        Command::ImportIam(arguments) => iam::run(&arguments),
    }
}

fn apply_file(file: &Path, options: &ClientOptions, timeout_seconds: u32) -> Result<(), String> {
    let wanted = file::read(file).map_err(|reason| format!("{}: {reason}", file.display()))?;
    let cluster = options.cluster().map_err(|error| error.to_string())?;
    let runtime = runtime().map_err(|error| error.to_string())?;
    let deadline = Instant::now() + Duration::from_secs(timeout_seconds.into());
    let ms = Duration::from_millis;
    let mut backoff = Backoff::new(ms(ADMIN_LOOK_MS), ms(ADMIN_BACKOFF_MAX_MS));
    while let Err(error) = runtime.block_on(apply(&cluster, &wanted)) {
        // A rolling restart may be turning the authorizer on.
        let is_temporary = error.is_retriable() || acls::lacks_authorizer(&error);
        if !is_temporary || Instant::now() >= deadline {
            return Err(error.to_string());
        }
        eprintln!("ottla: {error}; retrying");
        std::thread::sleep(backoff.next_delay());
    }
    Ok(())
}

async fn apply(cluster: &Cluster, wanted: &Wanted) -> Result<()> {
    let mut existing = acls::list(cluster).await?;
    existing.retain(|acl| wanted.principals.contains(&acl.principal));
    // New ACLs come first, so that replacing a rule with an equivalent one interrupts no client.
    let missing: Vec<_> = wanted.acls.difference(&existing).cloned().collect();
    acls::create(cluster, &missing).await?;
    let deleted_users = users::delete_all(cluster, &wanted.deleted).await?;
    let obsolete: Vec<_> = existing.difference(&wanted.acls).cloned().collect();
    let deleted_acls = acls::delete(cluster, &obsolete).await?.len();
    users::set_passwords(cluster, &wanted.passwords, Credential::new(None)).await?;
    println!(
        "Users: {} set, {deleted_users} deleted. ACLs: {} created, {deleted_acls} deleted.",
        wanted.passwords.len(),
        missing.len(),
    );
    Ok(())
}
