//! `ottla link`.

mod reverse;
mod source;
mod text;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_admin::links::{self, ask, ask_until_done, blocked};
use ottla_admin::{Error, Result};
use ottla_proto::links::{Action, LinkDefinition, Note, Request, Response};
use serde_json::json;

use super::Context;
use super::change::Confirmation;
use super::output::{self, count};

#[derive(Subcommand)]
pub enum Command {
    /// Mirror topics of another cluster, with their settings, groups, ACLs and quotas.
    Create(Create),
    /// Show lag and errors, and what is not copied.
    Status {
        /// Without it, all links are listed.
        name: Option<String>,
        /// Show every partition.
        #[arg(long, requires = "name")]
        partitions: bool,
    },
    /// Stop copying. The mirrors stay readable.
    Pause(Named),
    /// Continue a paused link.
    Resume(Named),
    /// Make mirrors writable, once nothing writes to the source and they have all of it.
    Promote {
        #[command(flatten)]
        chosen: Chosen,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Make mirrors writable without the source. Unreplicated records are lost, and open transactions are aborted.
    Failover(Chosen),
    /// Make the source a mirror of this cluster. Both must be Ottla.
    Reverse(reverse::Options),
    /// Discard the partitions that have diverged from the source, and copy them again. --topics also restores deleted mirrors.
    Recopy(Chosen),
    /// Remove a link whose topics are all writable.
    Delete(Named),
}

#[derive(Args)]
pub struct Named {
    name: String,
    /// Check the request without carrying it out.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args)]
pub struct Create {
    #[command(flatten)]
    named: Named,
    /// Brokers of the source, as this cluster's brokers reach them [default: bootstrap.servers of --source-config]
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        required_unless_present = "source_config"
    )]
    source: Option<String>,
    /// Kafka client properties for the source: security.protocol, ssl.*, sasl.*. The cluster stores them.
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Mirror the topics whose whole name matches, now and later.
    #[arg(long, value_name = "REGEX")]
    topics: String,
    /// Leave out the topics whose whole name matches.
    #[arg(long, value_name = "REGEX")]
    exclude_topics: Option<String>,
    /// Copy the offsets of the groups whose whole name matches; '' for none.
    #[arg(long, value_name = "REGEX", default_value = ".*")]
    groups: String,
    /// Copy no ACLs and no quotas.
    #[arg(long)]
    no_access: bool,
    /// The most that each broker copies per second.
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    throttle: Option<u64>,
    /// If the link exists, replace all of its options and credentials. It stays paused or ended.
    #[arg(long)]
    replace: bool,
}

#[derive(Args)]
pub struct Chosen {
    name: String,
    /// Only the topics whose whole name matches.
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Args)]
pub struct Waiting {
    /// How long to wait for the source to be drained.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
    /// Go on although groups still have members. They will read some records again here.
    #[arg(long)]
    ignore_consumers: bool,
}

impl Waiting {
    fn duration(&self) -> Duration {
        Duration::from_secs(self.wait.into())
    }
}

/// Shows the first obstacle of an attempt, whenever that changes.
fn progress() -> impl FnMut(&[String]) {
    let mut shown = String::new();
    move |obstacles| {
        if let Some(first) = obstacles.first().filter(|first| **first != shown) {
            output::note(&format!("Waiting: {first}"));
            shown.clone_from(first);
        }
    }
}

fn request(name: &str, action: Action, dry_run: bool) -> Result<Request> {
    let link = Some(name.to_owned()).filter(|name| !name.is_empty());
    let link = link.ok_or_else(|| Error::invalid("the link's name is empty"))?;
    Ok(Request {
        link,
        dry_run,
        action,
    })
}

pub async fn run(command: Command, context: &Context) -> Result<()> {
    match command {
        Command::Create(options) => create(options, context).await,
        Command::Status { name, partitions } => {
            let links = links::status(&context.cluster, name.as_deref()).await?;
            context.show(&json!({ "links": links }), || match (&name, &*links) {
                (Some(_), [link]) => text::link(link, partitions),
                _ => text::links(&links),
            })
        }
        Command::Pause(named) => simple(named, Action::Pause, "Paused", context).await,
        Command::Resume(named) => simple(named, Action::Resume, "Resumed", context).await,
        Command::Delete(named) => simple(named, Action::Delete, "Deleted", context).await,
        Command::Promote { chosen, waiting } => promote(chosen, waiting, context).await,
        Command::Failover(chosen) => fail_over(chosen, context).await,
        Command::Reverse(options) => reverse::run(options, context).await,
        Command::Recopy(chosen) => recopy(chosen, context).await,
    }
}

async fn simple(
    Named { name, dry_run }: Named,
    action: Action,
    done: &str,
    context: &Context,
) -> Result<()> {
    ask(&context.cluster, &request(&name, action, dry_run)?).await?;
    context.show(&json!({ "link": name }), || match dry_run {
        true => "Dry run: nothing was changed.".to_owned(),
        false => format!("{done} link {name}."),
    })
}

async fn create(options: Create, context: &Context) -> Result<()> {
    let endpoints = source::endpoints(
        "source",
        options.source.as_deref(),
        options.source_config.as_deref(),
    )?;
    let action = Action::Create {
        definition: LinkDefinition {
            source: endpoints.brokers().map_err(Error::invalid)?,
            topics: options.topics,
            excluded_topics: options.exclude_topics.unwrap_or_default(),
            groups: options.groups,
            copies_access: !options.no_access,
            throttle_bytes_per_s: options.throttle.unwrap_or(0),
        },
        settings: source::settings(&endpoints)?,
        replaces: options.replace,
    };
    let Named { name, dry_run } = options.named;
    let response = ask(&context.cluster, &request(&name, action, dry_run)?).await?;
    context.show(&response, || {
        let (notes, topics) = (
            text::notes(&response.notes),
            count(response.topics.len(), "topic"),
        );
        match dry_run {
            true => format!(
                "{}{notes}Dry run: link {name} would select {topics}.",
                text::lines(&response.topics)
            ),
            false => format!(
                "{notes}Link {name} selects {topics}. Follow it with `ottla link status {name}`."
            ),
        }
    })
}

/// For an action that was carried out, and that some partitions have yet to apply.
fn check_settled(response: &Response) -> Result<()> {
    match response.obstacles.is_empty() {
        true => Ok(()),
        false => Err(blocked(
            "the change is stored, but some partitions are not writable yet",
            &response.obstacles,
        )),
    }
}

async fn promote(chosen: Chosen, waiting: Waiting, context: &Context) -> Result<()> {
    let Chosen {
        name,
        topics,
        confirmation,
    } = chosen;
    let what = topics.as_ref().map_or("all topics".to_owned(), |pattern| {
        format!("the topics that match {pattern}")
    });
    let action = Action::Promote {
        topics,
        ignores_consumers: waiting.ignore_consumers,
    };
    let request = request(&name, action, confirmation.is_dry_run())?;
    if !request.dry_run {
        confirmation.ask(
            context,
            &(),
            "",
            &format!("promote {what} of link {name}, which stops copying them"),
        )?;
    }
    let response = ask_until_done(
        &context.cluster,
        &request,
        waiting.duration(),
        &mut progress(),
    )
    .await?;
    if !response.obstacles.is_empty() && response.links.is_empty() {
        return Err(blocked("nothing was promoted", &response.obstacles));
    }
    context.show(&response, || {
        let (notes, topics) = (
            text::notes(&response.notes),
            count(response.topics.len(), "topic"),
        );
        match request.dry_run {
            true => format!("{notes}Dry run: the source is drained, and {topics} can be promoted."),
            false => format!("{notes}Promoted {topics}. Start the clients on this cluster."),
        }
    })?;
    check_settled(&response)?;
    match response.late.is_empty() {
        true => Ok(()),
        false => Err(Error::conflict(format!(
            "a producer still writes to the source, and those records are not here: {}. Stop it, and copy what follows \
             the fork offsets of `ottla link status {name} --partitions`",
            output::list(response.late.iter().take(20))
        ))),
    }
}

async fn fail_over(
    Chosen {
        name,
        topics,
        confirmation,
    }: Chosen,
    context: &Context,
) -> Result<()> {
    let mut request = request(&name, Action::Failover { topics }, true)?;
    let plan = ask(&context.cluster, &request).await?;
    let topics = count(plan.topics.len(), "topic");
    let action = format!("fail over {topics} of link {name}, which loses unreplicated records");
    let warn = |note: &Note| output::note(&format!("ottla: warning: {}", note.text));
    plan.notes.iter().for_each(warn);
    if !confirmation.ask(context, &plan, &text::failover(&plan), &action)? {
        return Ok(());
    }
    request.dry_run = false;
    let response =
        ask_until_done(&context.cluster, &request, Duration::ZERO, &mut progress()).await?;
    context.show(&response, || {
        format!("{}Failed over {topics}.", text::aborted(&response))
    })?;
    let is_new = |note: &&Note| plan.notes.iter().all(|shown| shown.text != note.text);
    response.notes.iter().filter(is_new).for_each(warn);
    check_settled(&response)
}

async fn recopy(
    Chosen {
        name,
        topics,
        confirmation,
    }: Chosen,
    context: &Context,
) -> Result<()> {
    let mut request = request(&name, Action::Recopy { topics }, true)?;
    let plan = ask(&context.cluster, &request).await?;
    if plan.topics.is_empty() {
        return context.show(&plan, || "No partition has diverged.".to_owned());
    }
    let action = "copy these again, and discard the records that the source no longer has";
    if !confirmation.ask(context, &plan, &text::diverged(&plan), action)? {
        return Ok(());
    }
    request.dry_run = false;
    let response = ask(&context.cluster, &request).await?;
    context.show(&response, || {
        "The partitions are being copied again.".to_owned()
    })
}
