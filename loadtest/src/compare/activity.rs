//! What brokers and the disk do besides the measured load, from /proc and /sys.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::error::{LoadError, Result};
use crate::procstat::parse_cpu_seconds;

/// The disk is idle when it was busy for at most a tenth of this interval.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// Other processes may keep it busy.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes back the dirty pages of the directory's file system, and waits until its device is idle.
pub async fn settle(folder: &Path) -> Result<()> {
    let failed = |cause| LoadError::system(format!("cannot sync {}", folder.display()), cause);
    let status = Command::new("sync").arg("-f").arg(folder).status();
    let status = status.map_err(failed)?;
    if !status.success() {
        return Err(failed(std::io::Error::other(status.to_string())));
    }
    let deadline = Instant::now() + IDLE_TIMEOUT;
    while let Some(before) = device_busy_time(folder) {
        tokio::time::sleep(IDLE_INTERVAL).await;
        let busy = device_busy_time(folder).map(|after| after.saturating_sub(before));
        if busy <= Some(IDLE_INTERVAL / 10) || Instant::now() > deadline {
            break;
        }
    }
    Ok(())
}

/// `io_ticks` of the directory's block device; `None` if it has none, as on tmpfs.
fn device_busy_time(folder: &Path) -> Option<Duration> {
    let device = fs::metadata(folder).ok()?.dev();
    let major = (device >> 8) & 0xfff;
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    let stat = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    let ms = stat.split_whitespace().nth(9)?.parse().ok()?;
    Some(Duration::from_millis(ms))
}

/// Bytes that the processes have read from block devices.
pub fn device_read_bytes(pids: &[u32]) -> Option<u64> {
    let bytes = |pid: &u32| {
        let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        let mut lines = text.lines();
        let value = lines.find_map(|line| line.strip_prefix("read_bytes:"))?;
        value.trim().parse::<u64>().ok()
    };
    pids.iter().map(bytes).sum()
}

/// Measures the CPU use of the JIT compiler threads of JVMs. It is zero for other programs.
pub struct JitWatch {
    /// The process and id of each thread, and its CPU seconds at the start.
    threads: Vec<(u32, u32, f64)>,
    start: Instant,
}

impl JitWatch {
    pub fn start(pids: &[u32]) -> JitWatch {
        let mut threads = Vec::new();
        for pid in pids {
            let tasks = fs::read_dir(format!("/proc/{pid}/task"));
            threads.extend(tasks.into_iter().flatten().filter_map(|task| {
                let id = task.ok()?.file_name().to_str()?.parse().ok()?;
                Some((*pid, id, compiler_seconds(*pid, id)?))
            }));
        }
        JitWatch {
            threads,
            start: Instant::now(),
        }
    }

    /// Sets the nice value of the compiler threads. Lowering it needs CAP_SYS_NICE, and is skipped without.
    pub fn renice(&self, nice: i8) {
        if !self.threads.is_empty() {
            let ids = self.threads.iter().map(|(_, id, _)| id.to_string());
            let mut renice = Command::new("renice");
            let _ = renice.args([&nice.to_string(), "-p"]).args(ids).output();
        }
    }

    /// The mean since the start, without threads that have ended.
    pub fn cores(&self) -> f64 {
        let used =
            |(pid, id, before): &(u32, u32, f64)| Some(compiler_seconds(*pid, *id)? - before);
        let seconds = self.threads.iter().filter_map(used).fold(0.0, |a, b| a + b);
        seconds / self.start.elapsed().as_secs_f64()
    }
}

/// The CPU seconds of a thread, if it is one of HotSpot's compilers.
fn compiler_seconds(pid: u32, id: u32) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/task/{id}/stat")).ok()?;
    parse_cpu_seconds(&stat).filter(|_| stat.contains(" CompilerThre)"))
}
