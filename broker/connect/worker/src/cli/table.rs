//! `ottla connector table`

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ottla_connect::config::providers::Providers;
use ottla_connect::config::{Props, files};
use ottla_connect::converter::uses_registry;
use ottla_connect::time::{Zone, parse_iso};
use ottla_connect_s3::connector::table::{Question, statements};
use ottla_connect_sdk::base::system::{System, now_ms};
use ottla_connect_sdk::clients::converters::{Context, inherit};

use super::{Connection, Outcome, named_text, runtime};
use crate::registry::any_class;
use crate::rest::client::Connector;

/// A running connector's table covers this multiple of its partitions, because a topic can gain more.
const PARTITION_HEADROOM: u64 = 4;

#[derive(Args)]
pub struct TableCommand {
    /// A connector's configuration file, or the name of a running connector.
    connector: PathBuf,
    /// File with the output schema, as JSON Schema or a Connect schema. Default: the versions in the value
    /// converter's registry, or value.converter.schema.content.
    #[arg(long)]
    schema: Option<PathBuf>,
    /// File with the Avro schema of the topic's values, instead of a registry. Repeat it for each version, oldest first.
    #[arg(long, value_name = "FILE", conflicts_with = "schema")]
    avro_schema: Vec<PathBuf>,
    /// Registry subject of the values. Default: TOPIC-value; with AWS Glue, the converter's schemaName or the topic.
    #[arg(long, conflicts_with_all = ["schema", "avro_schema"])]
    subject: Option<String>,
    /// Full name of the values' Protobuf message. Default: the first message of the schema.
    #[arg(long, conflicts_with_all = ["schema", "avro_schema"])]
    message: Option<String>,
    /// The worker's configuration file, if the connector inherits its converters.
    #[arg(long, value_name = "FILE")]
    worker_config: Option<PathBuf>,
    /// Also print DROP TABLE, to update a table after a schema change. Dropping the table deletes no object.
    #[arg(long)]
    replace: bool,
    /// Number of partitions that the table covers, if paths contain the partition. Default for a running connector: four
    /// times its current number.
    #[arg(long)]
    partitions: Option<u32>,
    /// Date of the first records, if paths contain times. Default: 1970-01-01, which makes queries without a date filter slow.
    #[arg(long, value_name = "YYYY-MM-DD")]
    since: Option<String>,
    #[command(flatten)]
    worker: Connection,
}

impl TableCommand {
    pub fn run(self) -> Outcome {
        let (mut props, partitions) = if self.connector.exists() {
            let (name, text) = named_text(&self.connector)?;
            let file = files::parse_file(&name, &text).map_err(|e| e.to_string())?;
            (file.config, None)
        } else {
            self.running()?
        };
        if let Some(path) = &self.worker_config {
            let (name, text) = named_text(path)?;
            let worker = files::parse_properties(&name, &text).map_err(|e| e.to_string())?;
            props = inherit(&worker, &props);
        }
        let props = resolved(props, self.schema.is_none() && self.avro_schema.is_empty())?;
        let avro_schemas = self.avro_schema.iter().map(|path| Ok(named_text(path)?.1));
        let avro_schemas = avro_schemas.collect::<Result<Vec<_>, String>>()?;
        let runtime = runtime()?;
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
            avro_schemas: &avro_schemas,
            subject: self.subject.as_deref(),
            message: self.message.as_deref(),
            context: &Context {
                owner: "table".into(),
                runtime: runtime.handle().clone(),
                guard: Default::default(),
                retries: Default::default(),
            },
            replace: self.replace,
            partitions: self.partitions.or(partitions),
            since_ms,
            now_ms: now_ms(),
        };
        any_class(&props).map_err(|e| e.to_string())?;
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
        let config = self
            .worker
            .run(async |worker| Connector::new(worker, &name).config().await);
        let config =
            config.map_err(|e| format!("{name} is neither a file nor a running connector: {e}"))?;
        let lags = self
            .worker
            .run(async |worker| Connector::new(worker, &name).lag().await);
        let lags = lags.map_err(|e| e.message)?;
        let last = lags.iter().filter_map(|p| p["partition"].as_u64()).max();
        let partitions = last.and_then(|last| u32::try_from((last + 1) * PARTITION_HEADROOM).ok());
        Ok((config, partitions))
    }
}

/// What providers give. A table needs only the converters' secrets, and this machine may not have the others.
fn resolved(props: Props, reads_registry: bool) -> Result<Props, String> {
    let is_needed = |key: &str| {
        let class = key
            .split_once(".converter.")
            .and_then(|(part, _)| props.get(&format!("{part}.converter")));
        key.ends_with(".schema.content")
            || reads_registry && class.is_some_and(|class| uses_registry(class))
    };
    let resolve = |(key, value): (String, String)| {
        let one = Props::from_iter([(key.clone(), value.clone())]);
        match Providers::default().resolve(&one, &System) {
            Ok(found) => Ok((key.clone(), found.reveal()[&key].clone())),
            Err(problems) if is_needed(&key) => Err(problems[0].message.clone()),
            Err(_) => Ok((key, value)),
        }
    };
    props.clone().into_iter().map(resolve).collect()
}
