//! `ottla recover`: offline changes to a data directory after a restore or the loss of other nodes. Each one can be
//! interrupted and run again. docs/operate/recover.md says when to use which.

pub mod bucket;
mod contents;
mod report;
pub mod restore;
mod survivor;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use ottla_log::verify::{self, Held, LockError};
use ottla_log::{Op, RocksStore, StateKey, Store, StoreError, StoreOptions, Tag};
use ottla_node::base::identity::{Identity, IdentityError};
use ottla_node::bootstrap::volume::{self, VolumeError};
use ottla_node::security::listeners::saved_stores;
use ottla_proto::ids::{METADATA_GROUP, NodeId};
use ottla_proto::limits::{CLUSTER_ID_BYTES, DOCTOR_MEMORY_BYTES};
use ottla_proto::memory::MemoryShares;

use contents::Contents;
use restore::commands::{self, PlanArgs, RestoreArgs};
use survivor::Plan;

#[derive(Subcommand)]
pub enum RecoverCommand {
    /// Make a restored or diverged data directory rejoin its cluster as a new replica.
    ///
    /// The node keeps the partitions that have no other replica. It discards the others once other nodes lead them, and
    /// copies them again.
    Rejoin(Target),
    /// Give a copy of a data directory another cluster id, so that it can never exchange data with its original.
    Copy {
        #[command(flatten)]
        target: Target,
        /// The copy's cluster id. Use the same one for all of its data directories.
        #[arg(long, value_parser = parse_cluster_id)]
        cluster_id: String,
    },
    /// Make this node the only voter of its Raft groups, after a majority of their replicas is lost.
    ///
    /// Acknowledged records that only the lost replicas had are gone. The command lists what may be missing.
    Survivor {
        #[command(flatten)]
        target: Target,
        /// The ids of the lost nodes. Groups that keep a majority without them are not changed. Default: all other nodes.
        #[arg(long, value_delimiter = ',', value_name = "NODE_ID")]
        lost: Vec<NodeId>,
    },
    /// Restore a cluster from snapshots, step 1: print what this data directory holds. Changes nothing.
    ///
    /// The output contains the cluster's metadata, including its secrets.
    Inventory {
        /// The data directory of a stopped node: its `log.dirs`.
        dir: PathBuf,
    },
    /// Restore a cluster from snapshots, step 2: choose the newest replicas from the inventories of all nodes.
    ///
    /// Prints the outcome for each partition. Needs no data directory.
    Plan(PlanArgs),
    /// Restore a cluster from snapshots, step 3: apply the plan to this data directory. Run it on every node.
    Restore(RestoreArgs),
}

#[derive(Args)]
pub struct Target {
    /// The data directory of a stopped node: its `log.dirs`.
    dir: PathBuf,
    /// Print what would happen and change nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Restore(#[from] restore::RestoreError),
    #[error("{0}: {1}")]
    File(String, String),
    #[error("`ottla recover restore` was interrupted. Run it again with the same plan")]
    Restoring,
    #[error("the data directory is {0}; stop the node first")]
    Locked(#[from] LockError),
    #[error("{0}. Check the data directory with `ottla doctor`")]
    Unreadable(String),
    #[error("the data directory holds no metadata, so there is nothing to recover from it")]
    Empty,
    #[error(
        "this node is the only voter, so there is no quorum to rejoin. See \"Restore a cluster\" in docs/operate/recover.md"
    )]
    OnlyVoter,
    #[error("--lost names node {0}, to which this data directory belongs")]
    LostItself(NodeId),
    #[error(
        "this data directory has lost data or is set to rejoin. Add its node to --lost, or omit --lost"
    )]
    LostData,
    #[error("the data directory already has cluster id {0}")]
    SameCluster(String),
    #[error("cannot delete the saved dynamic TLS settings: {0}")]
    SavedStores(io::Error),
}

fn parse_cluster_id(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    match (1..=CLUSTER_ID_BYTES).contains(&text.len()) && text.chars().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "use 1 to {CLUSTER_ID_BYTES} letters, digits, '-' or '_'"
        )),
    }
}

pub fn run(command: RecoverCommand) -> ExitCode {
    let (target, done) = match &command {
        RecoverCommand::Rejoin(target) => (target, rejoin(target)),
        RecoverCommand::Copy { target, cluster_id } => (target, copy(target, cluster_id)),
        RecoverCommand::Survivor { target, lost } => (target, survivor(target, lost)),
        RecoverCommand::Restore(args) => (&args.target, commands::restore(args)),
        RecoverCommand::Inventory { dir } => return exit_code(Some(dir), commands::inventory(dir)),
        RecoverCommand::Plan(args) => return exit_code(None, commands::plan(args)),
    };
    let done = done.map(|next| match target.dry_run {
        true => say("Dry run: nothing was changed.\n"),
        false => say(&format!("Done. {next}\n")),
    });
    exit_code(Some(&target.dir), done)
}

fn exit_code(directory: Option<&Path>, done: Result<(), RecoverError>) -> ExitCode {
    match (done, directory) {
        (Ok(()), _) => return ExitCode::SUCCESS,
        (Err(error), Some(directory)) => eprintln!("ottla: {}: {error}", directory.display()),
        (Err(error), None) => eprintln!("ottla: {error}"),
    }
    ExitCode::FAILURE
}

/// A closed pipe (`| head`) is no error.
fn say(text: &str) {
    let _ = io::stdout().write_all(text.as_bytes());
}

/// The identity of a directory that no node has open, and a lock that keeps it so.
fn hold(directory: &Path) -> Result<(Identity, Held), RecoverError> {
    let identity = Identity::read(directory)?;
    if restore::is_interrupted(&identity) {
        return Err(RecoverError::Restoring);
    }
    let settled = Identity {
        recovering: false,
        ..identity.clone()
    };
    volume::check_files(&settled, directory, false)?;
    Ok((identity, verify::hold(&Identity::database(directory))?))
}

/// The database takes its own lock, which closing `held` afterwards would release.
fn open(identity: &Identity, directory: &Path, held: Held) -> Result<RocksStore, RecoverError> {
    drop(held);
    open_store(identity, directory)
}

fn open_store(identity: &Identity, directory: &Path) -> Result<RocksStore, RecoverError> {
    let options = StoreOptions::new(MemoryShares::of(DOCTOR_MEMORY_BYTES));
    let path = Identity::database(directory);
    let store = RocksStore::open_after_losses(&path, &options, identity.losses)?;
    if !identity.recovering {
        volume::check(identity, directory, &store)?;
    }
    Ok(store)
}

fn rejoin(target: &Target) -> Result<&'static str, RecoverError> {
    let (identity, held) = hold(&target.dir)?;
    volume::check_files(&identity, &target.dir, false)?;
    if identity
        .voters
        .iter()
        .all(|voter| voter.id == identity.node_id)
    {
        return Err(RecoverError::OnlyVoter);
    }
    let contents = Contents::read(&Identity::database(&target.dir))?;
    let me = identity.node_id;
    say(&format!(
        "Node {me} rejoins cluster {} as a new replica.\n",
        identity.cluster_id
    ));
    say(&report::rejoin(me, &contents));
    if saved_stores::keys(&target.dir).next().is_some() {
        say(
            "The saved dynamic TLS settings are deleted. The node uses its static stores until it has the metadata.\n",
        );
    }
    if !target.dry_run {
        // The next start treats this like any accepted loss; see `bootstrap/rejoin.rs`.
        let store = open(&identity, &target.dir, held)?;
        saved_stores::delete(&target.dir).map_err(RecoverError::SavedStores)?;
        let losses = store.losses().max(identity.losses + 1);
        store.write(vec![Op::PutState {
            key: StateKey::node(Tag::Losses),
            value: losses.to_be_bytes().to_vec().into(),
        }])?;
    }
    Ok("Start the node. It waits until the other nodes have elected leaders without it.")
}

fn copy(target: &Target, cluster_id: &str) -> Result<&'static str, RecoverError> {
    let (mut identity, _held) = hold(&target.dir)?;
    // A repeated run finds the directory relocated.
    if identity.cluster_id == cluster_id && !identity.relocated {
        return Err(RecoverError::SameCluster(identity.cluster_id));
    }
    let (me, former) = (identity.node_id, &identity.cluster_id);
    say(&format!(
        "Node {me} leaves cluster {former} for cluster {cluster_id}.\n"
    ));
    warn_of_dynamic_stores(&target.dir, me);
    if !target.dry_run {
        identity.cluster_id = cluster_id.to_owned();
        identity.relocated = true;
        identity.write(&target.dir)?;
    }
    Ok("Start the node with the copy's own listeners and controller.quorum.voters.")
}

fn warn_of_dynamic_stores(directory: &Path, me: NodeId) {
    let mut keys: BTreeSet<String> = saved_stores::keys(directory).collect();
    // A directory with unreadable metadata can still be copied.
    if let Ok(contents) = Contents::read(&Identity::database(directory)) {
        let own = contents.image.broker_configs(Some(me)).keys();
        keys.extend(own.filter(|key| key.contains("ssl.")).cloned());
    }
    if !keys.is_empty() {
        say(&format!(
            "Warning: the copy keeps the original's dynamic TLS settings, which override its configuration file: {}.\n\
             To delete them, see \"Start a copy\" in docs/operate/recover.md.\n",
            Vec::from_iter(keys).join(", ")
        ));
    }
}

fn survivor(target: &Target, lost: &[NodeId]) -> Result<&'static str, RecoverError> {
    let (mut identity, held) = hold(&target.dir)?;
    let me = identity.node_id;
    if lost.contains(&me) {
        return Err(RecoverError::LostItself(me));
    }
    let contents = Contents::read(&Identity::database(&target.dir))?;
    if !contents.groups.contains_key(&METADATA_GROUP) || contents.image.cluster_id().is_none() {
        return Err(RecoverError::Empty);
    }
    let plan = Plan::new(me, lost, &contents);
    say(&report::survivor(me, &plan, &contents));
    if !target.dry_run {
        let store = open(&identity, &target.dir, held)?;
        plan.apply(&mut identity, &target.dir, &store, &contents.image)?;
    }
    if !contents.diverged.is_subset(&plan.taken) {
        return Ok("Run `ottla recover rejoin` before you start this node.");
    }
    Ok(
        "Start this node. Then start the lost nodes on empty directories, or after `ottla recover rejoin`.",
    )
}
