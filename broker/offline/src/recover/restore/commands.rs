//! `ottla recover inventory`, `plan` and `restore`.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_base::time::now_ms;
use ottla_log::verify::{self, Held, Offline};
use ottla_node::base::identity::{Folder, Identity, list};
use ottla_node::bootstrap::volume;
use ottla_proto::ids::{GroupId, NodeId};
use uuid::Uuid;

use super::apply::Progress;
use super::document::{self, Document};
use super::{Inventory, Plan, RestoreError};
use crate::doctor;
use crate::recover::contents::Rows;
use crate::recover::{RecoverError, Target, hold, open, open_store, say};

/// The file name of standard input or output.
const STANDARD: &str = "-";
/// Keeps a volume image that is passed by mistake out of memory. An inventory has under 100 bytes per partition.
const FILE_BYTES: u64 = 1 << 30;
const NEXT: &str = "Start the nodes once the plan is applied to all of them.";

#[derive(Args)]
pub struct PlanArgs {
    /// The files that `ottla recover inventory` printed, or - for standard input. A file may hold several inventories.
    #[arg(required = true, value_name = "INVENTORY")]
    inventories: Vec<PathBuf>,
    /// The ids of the nodes that have no snapshot.
    #[arg(long, value_delimiter = ',', value_name = "NODE_ID")]
    lost: Vec<NodeId>,
    /// The controller that starts the metadata quorum. Default: one of the last known voters.
    #[arg(long, value_name = "NODE_ID")]
    controller: Option<NodeId>,
    /// Write the plan to this new file, or to standard output for -. Without it, the command is a dry run.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
}

#[derive(Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub(in crate::recover) target: Target,
    /// The file that `ottla recover plan` wrote, or - for standard input.
    #[arg(long, value_name = "FILE")]
    plan: PathBuf,
    /// If no controller has a snapshot: the id of the one that the plan starts on this empty directory.
    #[arg(long)]
    node_id: Option<NodeId>,
}

pub(in crate::recover) fn inventory(directory: &Path) -> Result<(), RecoverError> {
    let (inventory, _held) = read_directory(directory)?;
    write(Path::new(STANDARD), &inventory)
}

fn read_directory(directory: &Path) -> Result<(Inventory, Held), RecoverError> {
    let (identity, held) = hold(directory)?;
    volume::check_files(&identity, directory, false)?;
    // A plan must not depend on a database that `restore` would refuse to open.
    let database = Identity::database(directory);
    let files =
        verify::check_files(&database, |_| ()).map_err(|error| file_error(&database, error))?;
    let mut failures = Vec::from_iter(
        files
            .damages
            .iter()
            .map(|(file, what)| format!("{file}: {what}")),
    );
    let store = Offline::open(&database, &mut failures);
    if store
        .as_ref()
        .is_some_and(|store| store.syncs().ok() < files.synced)
    {
        failures.push("acknowledged data is missing from the write-ahead logs".to_owned());
    }
    let store = store.filter(|_| failures.is_empty());
    let store = store.ok_or_else(|| RecoverError::Unreadable(failures.join("; ")))?;
    let image = doctor::read_metadata(&store);
    Ok((Inventory::new(&identity, Rows::read(&store)?, image), held))
}

pub(in crate::recover) fn plan(args: &PlanArgs) -> Result<(), RecoverError> {
    let mut inventories = Vec::new();
    for path in &args.inventories {
        inventories.extend(read::<Inventory>(path)?);
    }
    let (plan, report) = Plan::new(
        &inventories,
        &args.lost,
        args.controller,
        Uuid::new_v4(),
        now_ms(),
    )?;
    let Some(path) = &args.output else {
        say(&format!(
            "{report}Dry run: pass --output to write the plan.\n"
        ));
        return Ok(());
    };
    write(path, &plan)?;
    let nodes = list(&Vec::from_iter(plan.nodes.keys()));
    let text = format!(
        "{report}Wrote plan {}. Run `ottla recover restore` with it on nodes {nodes}.\n",
        plan.origin
    );
    match path == Path::new(STANDARD) {
        true => eprint!("{text}"),
        false => say(&text),
    }
    Ok(())
}

pub(in crate::recover) fn restore(args: &RestoreArgs) -> Result<&'static str, RecoverError> {
    let Target { dir, dry_run } = &args.target;
    let plans: Result<[Plan; 1], _> = read::<Plan>(&args.plan)?.try_into();
    let [plan] = plans.map_err(|_| file_error(&args.plan, "it has more than one plan"))?;
    let mut identity = match args.node_id {
        None => Identity::read(dir)?,
        Some(node)
            if plan
                .nodes
                .get(&node)
                .is_none_or(|own| own.former_directory_id.is_some()) =>
        {
            return Err(RestoreError::NodeIdNotNeeded.into());
        }
        Some(node) if *dry_run => return describe(&plan, node).map(|()| NEXT),
        Some(node) => match Folder::open(dir, node)? {
            Folder::Formed(identity) => identity,
            // It cannot tell whether the voters' addresses have changed, so it counts as relocated.
            Folder::Prepared(empty) => empty.join(
                plan.cluster_id.clone(),
                Vec::new(),
                &[],
                true,
                plan.unfinished_origin(),
            )?,
        },
    };
    let held = match plan.progress(&identity)? {
        Progress::Done => {
            say("The plan has already been applied to this data directory.\n");
            return Ok(NEXT);
        }
        Progress::Interrupted => None,
        Progress::NotStarted => {
            let (inventory, held) = read_directory(dir)?;
            plan.check_unchanged(&inventory)?;
            Some(held)
        }
    };
    describe(&plan, identity.node_id)?;
    if !dry_run {
        identity.recovering = held.is_none();
        let store = match held {
            Some(held) => open(&identity, dir, held)?,
            None => open_store(&identity, dir)?,
        };
        plan.apply(&mut identity, &store, now_ms(), &mut |identity| {
            identity.write(dir)
        })?;
    }
    Ok(NEXT)
}

fn describe(plan: &Plan, node: NodeId) -> Result<(), RecoverError> {
    let own = plan.node(node)?;
    say(&format!(
        "Node {node} gets a new directory.id from plan {}.\n",
        plan.origin
    ));
    say(&match plan.quorum.node {
        controller if controller == node => {
            "It starts the metadata quorum with the plan's metadata.\n".to_owned()
        }
        controller => format!("It discards its metadata, and copies that of node {controller}.\n"),
    });
    for (action, groups) in [
        (
            "continues as their only voter",
            plan.taken(node).map(|(id, _)| id).collect(),
        ),
        (
            "keeps, and catches up on",
            own.follows.keys().copied().map(GroupId).collect(),
        ),
        ("discards", plan.discarded(node)?),
    ] {
        let groups: Vec<GroupId> = groups;
        if !groups.is_empty() {
            say(&format!(
                "Raft groups that it {action}: {}\n",
                list(&groups)
            ));
        }
    }
    Ok(())
}

fn file_error(path: &Path, error: impl ToString) -> RecoverError {
    RecoverError::File(path.display().to_string(), error.to_string())
}

fn read<T: Document>(path: &Path) -> Result<Vec<T>, RecoverError> {
    let (name, input): (_, Box<dyn Read>) = match path == Path::new(STANDARD) {
        true => (Path::new("standard input"), Box::new(io::stdin())),
        false => (
            path,
            Box::new(File::open(path).map_err(|error| file_error(path, error))?),
        ),
    };
    let mut bytes = Vec::new();
    let length = input.take(FILE_BYTES).read_to_end(&mut bytes);
    if length.map_err(|error| file_error(name, error))? as u64 == FILE_BYTES {
        return Err(file_error(
            name,
            "it has 1 GiB or more. Pass each inventory as a separate file",
        ));
    }
    document::decode(&bytes).map_err(|error| file_error(name, error))
}

fn write(path: &Path, document: &impl Document) -> Result<(), RecoverError> {
    let text = document::encode(document);
    if path == Path::new(STANDARD) {
        let written = io::stdout().write_all(text.as_bytes());
        return written.map_err(|error| file_error(Path::new("standard output"), error));
    }
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let written = file.and_then(|mut file| {
        file.write_all(text.as_bytes())
            .and_then(|()| file.sync_all())
    });
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => file_error(
            path,
            "the file exists. Delete it only if no node has applied that plan",
        ),
        _ => file_error(path, error),
    })
}
