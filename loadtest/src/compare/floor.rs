//! What this machine does without a broker: the best way to write and sync one file, and loopback alone. A broker that
//! syncs one log before it acknowledges does both, one after the other.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::json;

use super::figures::label;
use crate::error::{LoadError, Result};
use crate::report::{Report, median};
use crate::scenario::BYTES_PER_MB;

/// As much as a broker would sync together under load.
const LARGE: usize = 1 << 20;
const SMALL: usize = 100;
/// The alignment of buffers, offsets and lengths for O_DIRECT.
const BLOCK: usize = 4096;
/// The size of the preallocated file, in writes. A faster disk ends its measurement early.
const PREALLOCATED_WRITES: usize = 1024;
const DISK_TIME: Duration = Duration::from_millis(500);
/// Small writes and loopback give thousands of samples in this time.
const SHORT_TIME: Duration = Duration::from_millis(200);

const O_DIRECT: i32 = if cfg!(any(target_arch = "aarch64", target_arch = "arm")) {
    0o200_000
} else if cfg!(target_arch = "powerpc64") {
    0o400_000
} else {
    0o40_000
};

/// What brokers are held against.
#[derive(Clone, Copy)]
pub struct Floor {
    /// 1 MiB at a time, written and synced, and the pattern that was fastest.
    pub file_mb_per_s: f64,
    pub file_pattern: &'static str,
    /// The same for 100 bytes, or for their block with O_DIRECT.
    pub file_ms: f64,
    pub file_ms_pattern: &'static str,
    /// 1 MiB at a time, sent and answered.
    pub loopback_mb_per_s: f64,
    /// 100 bytes, sent and answered.
    pub loopback_ms: f64,
}

/// The throughput of repeated work, and the median time of one repetition.
#[derive(Clone, Copy)]
struct Speed {
    mb_per_s: f64,
    ms: f64,
    count: usize,
}

type Patterns = Vec<(&'static str, Speed)>;

impl Floor {
    /// Of now: what a disk does changes by the hour.
    pub fn measure(folder: &Path) -> Result<Floor> {
        let failed =
            |cause| LoadError::system(format!("cannot write in {}", folder.display()), cause);
        let (large, small) = disk(folder).map_err(failed)?;
        let large = large.iter().map(|(name, speed)| (*name, speed.mb_per_s));
        let small = small.iter().map(|(name, speed)| (*name, speed.ms));
        let best = large
            .max_by(|a, b| a.1.total_cmp(&b.1))
            .zip(small.min_by(|a, b| a.1.total_cmp(&b.1)));
        let ((file_pattern, file_mb_per_s), (file_ms_pattern, file_ms)) =
            best.expect("a buffered append is always measured");
        let failed = |cause| LoadError::system("cannot measure loopback", cause);
        Ok(Floor {
            file_mb_per_s,
            file_pattern,
            file_ms,
            file_ms_pattern,
            loopback_mb_per_s: exchange(LARGE).map_err(failed)?.mb_per_s,
            loopback_ms: exchange(SMALL).map_err(failed)?.ms,
        })
    }

    /// The median of each figure, with the pattern of the measurement in the middle. `all` is not empty.
    pub fn median(all: &[Floor]) -> Floor {
        let of = |figure: fn(&Floor) -> f64| {
            let mut sorted = all.to_vec();
            sorted.sort_by(|a, b| figure(a).total_cmp(&figure(b)));
            let values: Vec<f64> = all.iter().map(figure).collect();
            (median(&values), sorted[all.len() / 2])
        };
        let (large, small) = (of(|floor| floor.file_mb_per_s), of(|floor| floor.file_ms));
        Floor {
            file_mb_per_s: large.0,
            file_pattern: large.1.file_pattern,
            file_ms: small.0,
            file_ms_pattern: small.1.file_ms_pattern,
            loopback_mb_per_s: of(|floor| floor.loopback_mb_per_s).0,
            loopback_ms: of(|floor| floor.loopback_ms).0,
        }
    }

    /// What a figure is held against, by name.
    pub fn under(self, figure: &str) -> [(&'static str, f64); 2] {
        match figure {
            "mb_per_s" | "catch_up_mb_per_s" => [
                ("file_mb_per_s", self.file_mb_per_s),
                ("loopback_mb_per_s", self.loopback_mb_per_s),
            ],
            _ => [
                ("file_p50_ms", self.file_ms),
                ("loopback_p50_ms", self.loopback_ms),
            ],
        }
    }

    /// How close a figure comes to each, by name.
    pub fn beside(self, figure: &str, value: f64, replicas: usize) -> Vec<(String, f64)> {
        let share = value / self.file_mb_per_s;
        match figure {
            "catch_up_mb_per_s" => vec![("share_of_file".into(), share)],
            "mb_per_s" => vec![
                ("share_of_file".into(), share),
                ("replicas_share_of_file".into(), share * replicas as f64),
                ("share_of_loopback".into(), value / self.loopback_mb_per_s),
            ],
            _ => vec![
                (format!("{figure}_above_sync"), value - self.file_ms),
                (format!("{figure}_above_loopback"), value - self.loopback_ms),
            ],
        }
    }
}

/// The medians of one or more measurements. The JSON also has each of several.
pub fn report(all: &[Floor]) -> Report {
    let (mut report, floor) = (Report::new("floor"), Floor::median(all));
    let number = |report: &mut Report, name: &str, value, decimals| {
        report.number(name, label(name), value, decimals, "");
    };
    number(&mut report, "file_mb_per_s", floor.file_mb_per_s, 1);
    report.text("file_pattern", "its best pattern", floor.file_pattern);
    number(&mut report, "file_p50_ms", floor.file_ms, 3);
    report.text(
        "file_p50_pattern",
        "its best pattern",
        floor.file_ms_pattern,
    );
    number(&mut report, "loopback_mb_per_s", floor.loopback_mb_per_s, 1);
    number(&mut report, "loopback_p50_ms", floor.loopback_ms, 3);
    if all.len() > 1 {
        let runs: Vec<Report> = all.chunks(1).map(self::report).collect();
        report.value("runs", "", "", json!(runs));
    }
    report
}

/// Every pattern that the file system supports, for large writes and for small ones.
fn disk(folder: &Path) -> io::Result<(Patterns, Patterns)> {
    // Random, because a disk may compress.
    let random = std::iter::repeat_with(|| uuid::Uuid::new_v4().into_bytes());
    let buffer: Vec<u8> = random.flatten().take(LARGE + BLOCK).collect();
    let data = &buffer[buffer.as_ptr().addr().wrapping_neg() % BLOCK..][..LARGE];
    let paths = ["floor-direct", "floor-large", "floor-small"].map(|name| folder.join(name));
    let (mut large, mut small) = (Vec::new(), Vec::new());
    // The files are removed last, so that discards disturb no measurement.
    File::create(&paths[0])?;
    match direct(&paths[0], data, &mut large, &mut small) {
        // EINVAL: the file system does not support O_DIRECT.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
        other => other?,
    }
    let file = File::create(&paths[1])?;
    let appended = write(&file, data, DISK_TIME, usize::MAX, usize::MAX)?;
    large.push(("buffered append", appended));
    let (file, data) = (File::create(&paths[2])?, &data[..SMALL]);
    let appended = write(&file, data, SHORT_TIME, usize::MAX, usize::MAX)?;
    let overwritten = write(&file, data, SHORT_TIME, usize::MAX, appended.count)?;
    small.push(("buffered append", appended));
    small.push(("buffered overwrite", overwritten));
    paths.iter().try_for_each(std::fs::remove_file)?;
    Ok((large, small))
}

fn direct(path: &Path, data: &[u8], large: &mut Patterns, small: &mut Patterns) -> io::Result<()> {
    let file = File::options()
        .write(true)
        .custom_flags(O_DIRECT)
        .open(path)?;
    // The standard library has no fallocate.
    let allocated = Command::new("fallocate")
        .args(["-l", &(PREALLOCATED_WRITES * LARGE).to_string()])
        .arg(path)
        .stderr(Stdio::null())
        .status();
    let name = match allocated.is_ok_and(|status| status.success()) {
        true => "O_DIRECT, preallocated",
        false => "O_DIRECT append",
    };
    file.sync_all()?;
    let first = write(&file, data, DISK_TIME, PREALLOCATED_WRITES, usize::MAX)?;
    large.push((name, first));
    let again = write(&file, data, DISK_TIME, usize::MAX, first.count)?;
    large.push(("O_DIRECT overwrite", again));
    let blocks = first.count * (LARGE / BLOCK);
    let block = write(&file, &data[..BLOCK], SHORT_TIME, usize::MAX, blocks)?;
    small.push(("O_DIRECT overwrite", block));
    Ok(())
}

/// Writes and syncs `data` at consecutive offsets, at most `limit` times. Starts again at offset 0 after `wrap` writes.
fn write(file: &File, data: &[u8], time: Duration, limit: usize, wrap: usize) -> io::Result<Speed> {
    repeat(data.len(), time, limit, |number| {
        file.write_all_at(data, (number % wrap * data.len()) as u64)?;
        file.sync_data()
    })
}

/// Sends and waits for one byte, over and over.
fn exchange(bytes: usize) -> io::Result<Speed> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    client.set_nodelay(true)?;
    let (mut server, _) = listener.accept()?;
    server.set_nodelay(true)?;
    let answers = std::thread::spawn(move || {
        let mut buffer = vec![0; bytes];
        while server.read_exact(&mut buffer).is_ok() && server.write_all(&[1]).is_ok() {}
    });
    let data = vec![7; bytes];
    let measured = repeat(bytes, SHORT_TIME, usize::MAX, |_| {
        client.write_all(&data)?;
        client.read_exact(&mut [0])
    });
    drop(client);
    let _ = answers.join();
    measured
}

/// Runs `work` at least once, until the time is up or it has run `limit` times.
fn repeat(
    bytes: usize,
    time: Duration,
    limit: usize,
    mut work: impl FnMut(usize) -> io::Result<()>,
) -> io::Result<Speed> {
    let (start, mut times_ms) = (Instant::now(), Vec::new());
    while times_ms.is_empty() || (start.elapsed() < time && times_ms.len() < limit) {
        let begin = Instant::now();
        work(times_ms.len())?;
        times_ms.push(begin.elapsed().as_secs_f64() * 1000.0);
    }
    let moved = (bytes * times_ms.len()) as f64 / BYTES_PER_MB;
    Ok(Speed {
        mb_per_s: moved / start.elapsed().as_secs_f64(),
        ms: median(&times_ms),
        count: times_ms.len(),
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::FLOOR;
    use super::*;

    #[test]
    fn every_supported_pattern_is_measured_and_no_file_is_left() {
        let folder = std::env::temp_dir().join(uuid::Uuid::new_v4().to_string());
        std::fs::create_dir(&folder).unwrap();
        let probe = folder.join("probe");
        let mut direct = File::options();
        direct.write(true).create(true).custom_flags(O_DIRECT);
        let expected = direct.open(&probe).map_or((1, 2), |_| (3, 3));
        let _ = std::fs::remove_file(probe);
        let (large, small) = disk(&folder).unwrap();
        assert_eq!((large.len(), small.len()), expected);
        assert!(large.iter().chain(&small).all(|(_, s)| s.mb_per_s > 0.0));
        std::fs::remove_dir(&folder).unwrap();
    }

    #[test]
    fn the_report_names_the_pattern_of_the_median() {
        let all = [(300.0, "a"), (900.0, "b"), (400.0, "c")];
        let all = all.map(|(file_mb_per_s, file_pattern)| Floor {
            file_mb_per_s,
            file_pattern,
            ..FLOOR
        });
        let json = json!(report(&all));
        assert_eq!(json["file_mb_per_s"], 400.0);
        assert_eq!(json["file_pattern"], "c");
        assert_eq!(json["runs"][1]["file_mb_per_s"], 900.0);
    }
}
