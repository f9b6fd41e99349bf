//! What is compared: how each broker is configured, started and recognised as ready.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::cluster::Node;
use super::kafka::{KAFKA_VERSION, class_path};
use super::process::Process;
use super::security::Security;
use crate::args::{CompareArgs, Protocol, Who};
use crate::error::{LoadError, Result};

pub const START_TIMEOUT_MS: u64 = 120_000;
pub const DATA: &str = "data";
pub const PROPERTIES: &str = "server.properties";
const LOG: &str = "broker.log";
const CLUSTER_ID: &str = "4L6g3nShT-eMCtK--X86sw";
/// As Kafka's own bin/kafka-run-class.sh starts its JVM.
const JVM_OPTIONS: [&str; 6] = [
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
];

pub struct Contender {
    /// Names columns, folders and JSON members.
    pub name: String,
    pub label: String,
    /// Syncs each message: only where that matters, or is wanted.
    pub fsync: bool,
    kind: Kind,
    properties: Vec<String>,
}

enum Kind {
    Kafka {
        java: String,
        heap: String,
        class_path: String,
    },
    Ottla {
        binary: PathBuf,
    },
    Running(Running),
}

/// A broker that somebody else has started.
#[derive(Clone)]
pub struct Running {
    pub bootstrap: String,
    pub pids: Vec<u32>,
    pub command_config: Option<PathBuf>,
}

impl Contender {
    /// Kafka as it comes, Kafka that syncs, what runs already, and Ottla: as far as they are wanted.
    pub async fn all(args: &CompareArgs) -> Result<Vec<Contender>> {
        let mut all = Vec::new();
        if args.wants(Who::Kafka) {
            let class_path = class_path().await?;
            all.push(Contender::kafka(args, &class_path, false));
            if args.kafka_fsync || args.all {
                all.push(Contender::kafka(args, &class_path, true));
            }
        }
        if let Some(bootstrap) = &args.bootstrap
            && args.wants(Who::Other)
        {
            all.push(Contender::other(args, bootstrap));
        }
        if args.wants(Who::Ottla) {
            let builds = args.ottla_bin.iter().zip(1..);
            let built = builds.map(|(binary, number)| match args.ottla_bin.len() {
                1 => Contender::ottla(args, binary, "ottla".into()),
                _ => Contender::ottla(args, binary, format!("ottla-{number}")),
            });
            all.extend(built.collect::<Result<Vec<_>>>()?);
        }
        if all.is_empty() {
            let what = "nobody is left to be measured: --only ottla goes with --ottla-bin, \
                        --only other with --bootstrap";
            return Err(LoadError::Usage(what.into()));
        }
        Ok(all)
    }

    fn kafka(args: &CompareArgs, class_path: &str, fsync: bool) -> Contender {
        let mut properties = args.kafka_properties.clone();
        if fsync {
            properties.push("log.flush.interval.messages=1".to_string());
        }
        Contender {
            name: if fsync { "kafka-fsync" } else { "kafka" }.into(),
            label: format!("Apache Kafka {KAFKA_VERSION}{}", words(&properties)),
            fsync,
            kind: Kind::Kafka {
                java: args.java.clone(),
                heap: args.kafka_heap.clone(),
                class_path: class_path.to_string(),
            },
            properties,
        }
    }

    fn other(args: &CompareArgs, bootstrap: &str) -> Contender {
        Contender {
            name: "other".into(),
            label: format!("the broker at {bootstrap}"),
            fsync: false,
            kind: Kind::Running(Running {
                bootstrap: bootstrap.to_string(),
                pids: args.pids.clone(),
                command_config: args.command_config.clone(),
            }),
            properties: Vec::new(),
        }
    }

    fn ottla(args: &CompareArgs, binary: &Path, name: String) -> Result<Contender> {
        if !binary.is_file() {
            let what = format!(
                "--ottla-bin {}: no such file, build it first",
                binary.display()
            );
            return Err(LoadError::Usage(what));
        }
        let label = match name.as_str() {
            "ottla" => "Ottla".to_string(),
            _ => format!("{name} is {}", binary.display()),
        };
        Ok(Contender {
            label: format!("{label}{}", words(&args.ottla_properties)),
            name,
            fsync: false,
            kind: Kind::Ottla {
                binary: binary.to_path_buf(),
            },
            properties: args.ottla_properties.clone(),
        })
    }

    pub fn is_kafka(&self) -> bool {
        matches!(self.kind, Kind::Kafka { .. })
    }

    /// Set if it is not for the harness to start and end it.
    pub fn running(&self) -> Option<&Running> {
        match &self.kind {
            Kind::Running(running) => Some(running),
            _ => None,
        }
    }

    /// Writes a node's properties into `folder`, which is empty, and formats it where that is needed.
    pub async fn prepare(
        &self,
        nodes: &[Node],
        node: &Node,
        folder: &Path,
        security: &Security,
        of_scenario: &[&str],
    ) -> Result<()> {
        let is_ottla = matches!(self.kind, Kind::Ottla { .. });
        let known = of_scenario
            .iter()
            .filter(|line| is_ottla || !line.starts_with("ottla."));
        let mut extra = security.broker_properties.clone();
        extra.extend(known.map(|line| line.to_string()));
        extra.extend(self.own_properties());
        let text = server_properties(nodes, node, folder, security.protocol, extra);
        let properties = folder.join(PROPERTIES);
        fs::write(&properties, text)
            .map_err(|cause| LoadError::system("cannot write server.properties", cause))?;
        if let Kind::Kafka { .. } = self.kind {
            // The tool ends before the optimising compiler could pay off.
            let (quick, tool) = ("-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool");
            let format = [quick, tool, "format", "-t", CLUSTER_ID, "-c"];
            let command = self.java(&format, &properties);
            let log = folder.join(LOG);
            let process = Process::spawn(&command, Some(&log), &self.environment())?;
            finish(process, &log).await?;
        }
        Ok(())
    }

    /// Starts the broker of a folder that was prepared.
    pub fn spawn(&self, folder: &Path) -> Result<Process> {
        let properties = folder.join(PROPERTIES);
        let command = match &self.kind {
            Kind::Kafka { .. } => self.java(&["kafka.Kafka"], &properties),
            Kind::Ottla { binary } => {
                let file = properties.display().to_string();
                vec![binary.display().to_string(), "server".into(), file]
            }
            Kind::Running(_) => Vec::new(),
        };
        Process::spawn(&command, Some(&folder.join(LOG)), &self.environment())
    }

    fn own_properties(&self) -> Vec<String> {
        let mut own = match self.kind {
            Kind::Kafka { .. } | Kind::Running(_) => Vec::new(),
            // The default port may be taken by a broker that runs beside.
            Kind::Ottla { .. } => vec!["ottla.metrics.listener=".to_string()],
        };
        own.extend(self.properties.iter().cloned());
        own
    }

    fn java(&self, arguments: &[&str], properties: &Path) -> Vec<String> {
        let Kind::Kafka { java, heap, .. } = &self.kind else {
            return Vec::new();
        };
        let mut command = vec![java.clone(), format!("-Xmx{heap}"), format!("-Xms{heap}")];
        let words = JVM_OPTIONS.iter().chain(arguments);
        command.extend(words.map(|word| word.to_string()));
        command.push(properties.display().to_string());
        command
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        match &self.kind {
            Kind::Kafka { class_path, .. } => vec![("CLASSPATH", class_path.clone())],
            Kind::Ottla { .. } | Kind::Running(_) => Vec::new(),
        }
    }
}

fn words(properties: &[String]) -> String {
    if properties.is_empty() {
        String::new()
    } else {
        format!(" ({})", properties.join(", "))
    }
}

/// Combined brokers and controllers, and Kafka's defaults for everything else. The replication factors
/// of internal topics are what so many brokers can have.
fn server_properties(
    nodes: &[Node],
    node: &Node,
    folder: &Path,
    protocol: Protocol,
    extra: Vec<String>,
) -> String {
    let protocol = protocol.name();
    let voters: Vec<String> = nodes
        .iter()
        .map(|node| format!("{}@{}", node.id, node.controller))
        .collect();
    let (client, controller) = (&node.client, &node.controller);
    let factor = nodes.len().min(3);
    let mut lines = vec![
        "process.roles=broker,controller".to_string(),
        format!("node.id={}", node.id),
        format!("controller.quorum.voters={}", voters.join(",")),
        format!("listeners={protocol}://{client},CONTROLLER://{controller}"),
        format!("advertised.listeners={protocol}://{client}"),
        "controller.listener.names=CONTROLLER".to_string(),
        format!("listener.security.protocol.map=CONTROLLER:{protocol},{protocol}:{protocol}"),
        format!("offsets.topic.replication.factor={factor}"),
        format!("transaction.state.log.replication.factor={factor}"),
        format!("transaction.state.log.min.isr={}", factor.min(2)),
        format!("share.coordinator.state.topic.replication.factor={factor}"),
        format!("share.coordinator.state.topic.min.isr={}", factor.min(2)),
        format!("log.dirs={}", folder.join(DATA).display()),
    ];
    lines.extend(extra);
    lines.join("\n") + "\n"
}

/// Waits for a process that does its work and ends.
async fn finish(mut process: Process, log: &Path) -> Result<()> {
    let deadline = Instant::now() + Duration::from_millis(START_TIMEOUT_MS);
    loop {
        match process.exit_status()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => {
                let what = format!("formatting failed ({status}): see {}", log.display());
                return Err(LoadError::Usage(what));
            }
            None if Instant::now() > deadline => {
                return Err(LoadError::Timeout("formatting does not end".to_string()));
            }
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafka_has_the_jvm_of_its_own_script() {
        let kafka = Contender {
            name: "kafka".into(),
            label: String::new(),
            fsync: false,
            kind: Kind::Kafka {
                java: "java".into(),
                heap: "1G".into(),
                class_path: String::new(),
            },
            properties: Vec::new(),
        };
        let command = kafka.java(&["kafka.Kafka"], Path::new("/x")).join(" ");
        assert_eq!(
            command,
            "java -Xmx1G -Xms1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 \
             -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent \
             -Djava.awt.headless=true kafka.Kafka /x"
        );
    }

    #[test]
    fn later_properties_override() {
        let extra = vec!["log.flush.interval.messages=1".to_string()];
        let node = |id, client: &str, controller: &str| Node {
            id,
            client: client.into(),
            controller: controller.into(),
        };
        let nodes = [
            node(1, "127.0.0.1:1", "127.0.0.1:2"),
            node(2, "127.0.0.1:3", "127.0.0.1:4"),
        ];
        let text = server_properties(
            &nodes,
            &nodes[0],
            Path::new("/x"),
            Protocol::Plaintext,
            extra,
        );
        assert!(
            text.contains("\nlog.dirs=/x/data\nlog.flush.interval.messages=1\n"),
            "{text}"
        );
        assert!(text.contains("listeners=PLAINTEXT://127.0.0.1:1,CONTROLLER://127.0.0.1:2\n"));
        assert!(text.contains("controller.quorum.voters=1@127.0.0.1:2,2@127.0.0.1:4\n"));
        assert!(text.contains("offsets.topic.replication.factor=2\n"));
    }
}
