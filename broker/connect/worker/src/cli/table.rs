//! `ottla connector table`

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ottla_connect::config::providers::Providers;
use ottla_connect::config::{Props, files};
use ottla_connect::time::{Zone, parse_iso};

use super::{Outcome, Rest, named_text, remote};
use crate::base::system::{System, now_ms};
use crate::clients::egress_policy::path_part;
use crate::sinks::s3::table::{Question, statements};

/// A running connector's table covers this multiple of its partitions, because a topic can gain more.
const PARTITION_HEADROOM: u64 = 4;

#[derive(Args)]
pub struct TableCommand {
    /// A connector's configuration file, or the name of a running connector.
    connector: PathBuf,
    /// File with the output schema, as JSON Schema or a Connect schema. Default: value.converter.schema.content.
    #[arg(long)]
    schema: Option<PathBuf>,
    /// Number of partitions that the table covers, if paths contain the partition. Default for a running connector: four
    /// times its current number.
    #[arg(long)]
    partitions: Option<u32>,
    /// Date of the first records, if paths contain times. Default: 1970-01-01, which makes queries without a date filter slow.
    #[arg(long, value_name = "YYYY-MM-DD")]
    since: Option<String>,
    #[command(flatten)]
    worker: Rest,
}

impl TableCommand {
    pub fn run(self) -> Outcome {
        let (props, partitions) = if self.connector.exists() {
            let (name, text) = named_text(&self.connector)?;
            let file = files::parse_file(&name, &text).map_err(|e| e.to_string())?;
            (file.config, None)
        } else {
            self.running()?
        };
        let props = resolved(props)?;
        let schema = self
            .schema
            .as_ref()
            .map(|path| named_text(path))
            .transpose()?;
        let since_ms = match &self.since {
            None => 0,
            Some(day) => parse_iso(day, Zone::UTC)
                .ok_or(format!("--since {day}: not of the form 2026-01-31"))?,
        };
        let question = Question {
            props: &props,
            schema: schema.as_ref().map(|(_, text)| text.as_str()),
            partitions: self.partitions.or(partitions),
            since_ms,
            now_ms: now_ms(),
        };
        let statements = statements(&question).map_err(|e| e.to_string())?;
        print!("{}", statements.sql);
        for note in statements.notes {
            eprintln!("note: {note}");
        }
        Ok(ExitCode::SUCCESS)
    }

    /// What a worker says about the connector.
    fn running(&self) -> Result<(Props, Option<u32>), String> {
        let name = self.connector.display().to_string();
        let path = format!("/connectors/{}", path_part(&name));
        let get = |path: &str| remote::get(&self.worker, path);
        let config = get(&format!("{path}/config"))
            .map_err(|e| format!("{name} is neither a file nor a running connector: {e}"))?;
        let config = config.as_object().into_iter().flatten();
        let config =
            config.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())));
        let lags = get(&format!("{path}/lag"))?;
        let partitions = lags.as_array().into_iter().flatten();
        let last = partitions.filter_map(|p| p["partition"].as_u64()).max();
        let partitions = last.and_then(|last| u32::try_from((last + 1) * PARTITION_HEADROOM).ok());
        Ok((config.collect(), partitions))
    }
}

/// What providers give. A table needs no secrets, and this machine may not have them.
fn resolved(props: Props) -> Result<Props, String> {
    let resolve = |(key, value): (String, String)| {
        let one = Props::from_iter([(key.clone(), value.clone())]);
        match Providers::default().resolve(&one, &System) {
            Ok(found) => Ok((key.clone(), found.reveal()[&key].clone())),
            Err(problems) if key.ends_with(".schema.content") => Err(problems[0].message.clone()),
            Err(_) => Ok((key, value)),
        }
    };
    props.into_iter().map(resolve).collect()
}
