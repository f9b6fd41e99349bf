//! The brokers of a contender while it is measured: started, killed or restarted, and ended.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::broker::{Contender, DATA, PROPERTIES, START_TIMEOUT_MS};
use super::process::Process;
use super::security::Security;
use crate::args::CompareArgs;
use crate::client::access::{Access, parse_properties};
use crate::client::cluster::wait_for_brokers;
use crate::client::connection::Connection;
use crate::error::{LoadError, Result};
use crate::monitor::join_all;
use crate::scenario::many_partitions;
use crate::scenario::start::{first_answer, free_address};

/// Where a broker listens.
pub struct Node {
    pub id: usize,
    pub client: String,
    pub controller: String,
}

/// Brokers that answer.
pub struct Cluster<'a> {
    contender: &'a Contender,
    /// `None`: somebody else has started them.
    security: Option<Security>,
    nodes: Vec<Node>,
    folders: Vec<PathBuf>,
    /// `None`: killed.
    processes: Vec<Option<Process>>,
    /// From the start of the processes until all have answered and know each other; formatting is not
    /// counted. `None`: somebody else has started them.
    pub start_ms: Option<f64>,
}

impl<'a> Cluster<'a> {
    /// Starts so many brokers in `folder`, which is new, or takes those that run.
    pub async fn start(
        contender: &'a Contender,
        args: &CompareArgs,
        brokers: usize,
        properties: &[&str],
        folder: &Path,
    ) -> Result<Self> {
        if let Some(running) = contender.running() {
            return Ok(Cluster {
                contender,
                security: None,
                nodes: vec![Node {
                    id: 1,
                    client: running.bootstrap.clone(),
                    controller: String::new(),
                }],
                folders: Vec::new(),
                processes: Vec::new(),
                start_ms: None,
            });
        }
        let nodes = (1..=brokers).map(|id| {
            Ok(Node {
                id,
                client: free_address()?.to_string(),
                controller: free_address()?.to_string(),
            })
        });
        let nodes = nodes.collect::<Result<Vec<Node>>>()?;
        let make = |folder: &Path| {
            fs::create_dir_all(folder).map_err(|cause| {
                LoadError::system(format!("cannot make {}", folder.display()), cause)
            })
        };
        make(folder)?;
        let security = Security::generate(args, folder)?;
        let mut folders = Vec::new();
        for node in &nodes {
            let folder = folder.join(node.id.to_string());
            make(&folder)?;
            contender
                .prepare(&nodes, node, &folder, &security, properties)
                .await?;
            folders.push(folder);
        }
        let begin = Instant::now();
        let processes: Result<Vec<_>> = folders
            .iter()
            .map(|folder| contender.spawn(folder).map(Some))
            .collect();
        let mut cluster = Cluster {
            contender,
            security: Some(security),
            nodes,
            folders,
            processes: processes?,
            start_ms: None,
        };
        cluster.wait_for_all(begin).await?;
        cluster.start_ms = Some(begin.elapsed().as_secs_f64() * 1000.0);
        if let Some(security) = &cluster.security {
            security.apply(&cluster.nodes).await?;
        }
        Ok(cluster)
    }

    fn admin(&self) -> Access {
        let security = self.security.as_ref();
        security.map_or_else(Access::default, |security| security.admin.clone())
    }

    async fn wait_for_all(&mut self, begin: Instant) -> Result<()> {
        let deadline = begin + Duration::from_millis(START_TIMEOUT_MS);
        let admin = self.admin();
        for (node, process) in self.nodes.iter().zip(&mut self.processes) {
            if let Some(process) = process {
                first_answer(&admin, &node.client, process, deadline).await?;
            }
        }
        let mut connection = Connection::open(&admin, &self.nodes[0].client).await?;
        wait_for_brokers(&mut connection, self.nodes.len()).await
    }

    pub fn bootstrap(&self) -> &str {
        &self.nodes[0].client
    }

    pub fn pids(&self) -> Vec<u32> {
        match self.contender.running() {
            Some(running) => running.pids.clone(),
            None => self.processes.iter().flatten().map(Process::id).collect(),
        }
    }

    /// How clients log in, if not everybody may.
    pub fn command_config(&self) -> Option<&Path> {
        match &self.security {
            Some(security) => Some(&security.client_config),
            None => self.contender.running()?.command_config.as_deref(),
        }
    }

    /// Another broker than the one that is asked, if there are several.
    pub fn last(&self) -> String {
        self.nodes[self.nodes.len() - 1].client.clone()
    }

    fn index_of(&self, address: &str) -> Result<usize> {
        let index = self.nodes.iter().position(|node| node.client == address);
        index.ok_or_else(|| LoadError::Usage(format!("{address} is none of the brokers started")))
    }

    /// The client and controller ports of the broker that listens there.
    pub fn ports(&self, address: &str) -> Result<Vec<u16>> {
        let node = &self.nodes[self.index_of(address)?];
        let port = |address: &String| address.rsplit_once(':')?.1.parse().ok();
        Ok([&node.client, &node.controller]
            .into_iter()
            .filter_map(port)
            .collect())
    }

    /// The data directories of the brokers that are running.
    pub fn data_folders(&self) -> Vec<PathBuf> {
        let all = self.folders.iter().zip(&self.processes);
        let running = all.filter(|(_, process)| process.is_some());
        running.map(|(folder, _)| folder.join(DATA)).collect()
    }

    /// Each broker's memory budget in bytes, if one is configured.
    pub fn memory_budget(&self) -> Option<u64> {
        let text = fs::read_to_string(self.folders.first()?.join(PROPERTIES)).ok()?;
        parse_properties(&text)
            .get("ottla.memory.bytes")?
            .parse()
            .ok()
    }

    /// Fails if a broker has exited on its own.
    pub fn check_alive(&mut self) -> Result<()> {
        self.processes
            .iter_mut()
            .flatten()
            .try_for_each(Process::check_alive)
    }

    /// SIGKILL for the broker that listens there.
    pub fn kill(&mut self, address: &str) -> Result<()> {
        let index = self.index_of(address)?;
        // A process dies when it is dropped.
        drop(self.processes[index].take());
        Ok(())
    }

    /// SIGTERM for the broker that listens there, and a wait for its end.
    pub async fn stop(&mut self, address: &str) -> Result<()> {
        let index = self.index_of(address)?;
        match self.processes[index].take() {
            Some(process) => process.terminate().await,
            None => Ok(()),
        }
    }

    /// A new process for a broker that was stopped; does not wait for it.
    pub fn bring_back(&mut self, address: &str) -> Result<()> {
        let index = self.index_of(address)?;
        self.processes[index] = Some(self.contender.spawn(&self.folders[index])?);
        Ok(())
    }

    /// SIGTERM for all, together: who is left alone may have nobody to say goodbye to.
    async fn terminate(&mut self) -> Result<()> {
        let mut ends = JoinSet::new();
        for process in self.processes.iter_mut().filter_map(Option::take) {
            ends.spawn(process.terminate());
        }
        join_all(&mut ends, |()| ()).await
    }

    /// New processes on the same folders; milliseconds until all answer and know each other.
    async fn start_again(&mut self) -> Result<f64> {
        let begin = Instant::now();
        for (process, folder) in self.processes.iter_mut().zip(&self.folders) {
            *process = Some(self.contender.spawn(folder)?);
        }
        self.wait_for_all(begin).await?;
        Ok(begin.elapsed().as_secs_f64() * 1000.0)
    }

    /// Stops all, drops their files from the page cache, and starts them.
    pub async fn cool(&mut self) -> Result<()> {
        self.terminate().await?;
        self.drop_pages()?;
        self.start_again().await.map(drop)
    }

    /// Like `cool`, but Kafka keeps running: it caches records only in the page cache.
    pub async fn evict(&mut self) -> Result<()> {
        match self.contender.is_kafka() {
            true => self.drop_pages(),
            false => self.cool().await,
        }
    }

    fn drop_pages(&self) -> Result<()> {
        // A running broker may delete a file meanwhile.
        let drop_pages = "sync -f \"$0\"; for f; do \
            dd if=\"$f\" iflag=nocache count=0 status=none || [ ! -e \"$f\" ] || exit; done";
        for folder in &self.folders {
            let dropped = std::process::Command::new("find")
                .arg(folder)
                .args(["-ignore_readdir_race", "-type", "f", "-size", "+0"])
                .args(["-exec", "sh", "-c", drop_pages])
                .arg(folder)
                .args(["{}", "+"])
                .status();
            let dropped = dropped.map_err(|cause| LoadError::system("cannot start find", cause))?;
            if !dropped.success() {
                let what = format!("the page cache still holds {}", folder.display());
                return Err(LoadError::Usage(what));
            }
        }
        Ok(())
    }

    /// Kills all and starts them: milliseconds until they answer, and until every partition of the topic
    /// has acknowledged a record.
    pub async fn recover(&mut self, topic: &str) -> Result<(f64, f64)> {
        // A process dies when it is dropped.
        self.processes
            .iter_mut()
            .for_each(|process| drop(process.take()));
        let begin = Instant::now();
        let first_ms = self.start_again().await?;
        many_partitions::reach_all(&self.admin(), self.bootstrap(), topic).await?;
        Ok((first_ms, begin.elapsed().as_secs_f64() * 1000.0))
    }
}
