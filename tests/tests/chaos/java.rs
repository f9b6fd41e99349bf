//! The Java client beside the load, as `tests/clients/java/Witness.java` uses it: one process, which tells in lines what
//! its producer and the members of its group did and saw.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use ottla_tests::history::{Event, Nanos, Read, Recorder, Seen, Sent, name_of};
use ottla_tests::installed;
use ottla_tests::places::Places;
use tokio::task::JoinHandle;

use super::real::{Names, Stopped, make_topic};

const NAMES: Names = Names {
    topic: "java",
    group: "java-readers",
};
const PARTITIONS: i32 = 4;
const MEMBERS: i32 = 2;
/// It is one client among many on a small machine.
const OPTIONS: [&str; 3] = ["-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

/// The class path. What is not there yet takes longer than anything here waits.
pub async fn install() -> PathBuf {
    let installed = tokio::task::spawn_blocking(|| installed("java-clients"));
    installed.await.expect("the installer does not panic")
}

pub struct Java {
    seen: Stopped,
    /// Its end is the program's.
    input: ChildStdin,
    child: Child,
    lines: JoinHandle<()>,
}

impl Java {
    pub async fn start(places: Places) -> Java {
        let path = install().await;
        make_topic(&places, NAMES.topic, PARTITIONS).await;
        let login = super::security().map(|s| s.java_properties(ottla_tests::security::ADMIN));
        let mut child = Command::new("java")
            .args(OPTIONS)
            .args(login.map(|file| format!("-Dwitness.properties={file}")))
            .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=off")
            .arg("-cp")
            .arg(path)
            .args(["Witness", &places.bootstrap(), NAMES.topic])
            .args([&PARTITIONS.to_string(), NAMES.group, &MEMBERS.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("java runs");
        let input = child.stdin.take().expect("it is piped");
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let recorder = Recorder::default();
        let witness = Witness::of(&recorder);
        let lines = tokio::task::spawn_blocking(move || {
            for line in output.lines() {
                witness.heard(&line.expect("a line"));
            }
        });
        let java = Java {
            seen: Stopped {
                places,
                recorder,
                names: NAMES,
                partitions: PARTITIONS,
            },
            input,
            child,
            lines,
        };
        // On a busy machine the JVM can take longer to start than a round lasts.
        java.seen.wait_for_first_commit().await;
        java
    }

    /// The cluster must be up, as for the other real clients.
    pub async fn stop(mut self) -> Stopped {
        self.seen.wait_for_recovery().await;
        drop(self.input);
        self.lines.await.expect("every line is understood");
        let status = self.child.wait().expect("it ends");
        assert!(status.success(), "{status}");
        self.seen
    }
}

/// Makes events of lines: a word for what happened, the partition, and what belongs to it.
struct Witness {
    recorder: Recorder,
    /// When the history began, in the program's time.
    began: Nanos,
}

impl Witness {
    fn of(recorder: &Recorder) -> Witness {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = since_1970.expect("it is later").as_nanos() as Nanos;
        Witness {
            recorder: recorder.clone(),
            began: now - recorder.now(),
        }
    }

    fn heard(&self, line: &str) {
        let event = self.event(line.trim_end());
        self.recorder.add(event.unwrap_or_else(|| panic!("{line}")));
    }

    fn event(&self, line: &str) -> Option<Event> {
        let mut words = line.splitn(6, ' ');
        let what = words.next()?;
        let partition: i32 = words.next()?.parse().ok()?;
        if what == "owns" {
            return Some(Event::Owns {
                group: NAMES.group.to_owned(),
                generation: words.next()?.parse().ok()?,
                partition,
                member: words.next()?.to_owned(),
            });
        }
        // A record's number for its producer, else an offset.
        let number: i64 = words.next()?.parse().ok()?;
        let at = words
            .next()?
            .parse::<Nanos>()
            .ok()?
            .checked_sub(self.began)?;
        let batch = Sent {
            producer: 1 + partition as u32,
            partition,
            first: number as u64,
            count: 1,
        };
        let (group, offset) = (NAMES.group.to_owned(), number);
        Some(match what {
            "send" => Event::Send { batch, at },
            "ack" => Event::Ack {
                batch,
                // Of a duplicate the client does not know where it is.
                base_offset: Some(words.next()?.parse().ok()?).filter(|offset| *offset >= 0),
                at,
            },
            "failed" => Event::Failed {
                batch,
                error: words.collect::<Vec<_>>().join(" "),
                at,
            },
            "read" => {
                let fetch_offset = words.next()?.parse().ok()?;
                let value = unhex(words.next()?);
                let id = value.and_then(|value| name_of(&value, partition));
                Event::Read(Read {
                    reader: 0,
                    partition,
                    // The client fetches ahead, who knows when.
                    asked_at: 0,
                    answered_at: at,
                    fetch_offset,
                    high_watermark: offset + 1,
                    records: vec![Seen { offset, id }],
                })
            }
            "commit" => Event::CommitSent {
                group,
                partition,
                offset,
                at,
            },
            "committed" => Event::CommitAcked {
                group,
                partition,
                offset,
                at,
            },
            "found" => Event::CommitRead {
                group,
                partition,
                offset,
                asked_at: at,
                answered_at: words
                    .next()?
                    .parse::<Nanos>()
                    .ok()?
                    .checked_sub(self.began)?,
            },
            _ => return None,
        })
    }
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let digits = (0..text.len()).step_by(2);
    digits
        .map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok())
        .collect()
}
