//! The sink against AWS's own code: the runtime emulator, the Python runtime, Powertools and botocore.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use ottla_tests::broker::free_address;
use ottla_tests::{installed, source_path, within};
use serde_json::{Value, json};

use super::{Lambda, Record, Reply, SECRET, broker, dead_letters, keys, started, topic, until};
use crate::connect::sinks::records;

struct Emulator {
    address: SocketAddr,
    child: Child,
}

impl Emulator {
    /// Runs `tests/aws/lambda/function.py`, which writes to the file `records`.
    fn start(records: &Path) -> Emulator {
        let (bin, address) = (installed("lambda").join("bin"), free_address());
        let child = Command::new(bin.join("aws-lambda-rie"))
            .args(["--runtime-interface-emulator-address", &address.to_string()])
            .args(["--runtime-api-address", &free_address().to_string()])
            .arg(bin.join("python"))
            .args(["-B", "-m", "awslambdaric", "function.handler"])
            .current_dir(source_path("aws/lambda"))
            .env("RECORDS", records)
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .stdin(Stdio::null())
            .process_group(0)
            .spawn();
        let child = child.expect("the emulator starts");
        Emulator { address, child }
    }
}

impl Drop for Emulator {
    fn drop(&mut self) {
        // On SIGTERM the emulator also stops the runtime, which has its own process group.
        let _ = killpg(Pid::from_raw(self.child.id() as i32), Signal::SIGTERM);
        let _ = self.child.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_function_written_for_msk_runs_unchanged_full_only() {
    installed("lambda");
    within(180, "the emulator", async {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = folder.path().join("records");
        let emulator = Emulator::start(&file);
        let broker = broker().await;
        let key = |n: i32| (n % 5 > 0).then(|| format!("card-é{n}"));
        let payment = |n: i32| {
            let amount = if n == 77 { -1 } else { n };
            // This record nearly fills an event.
            let note = "x".repeat(if n == 100 { 4_700_000 } else { 0 });
            Record {
                partition: n % 2,
                key: key(n).map(String::into_bytes),
                headers: vec![("trace", Some(&[0, 0x80, 0xff]))],
                ..Record::of(json!({"amount": amount, "note": note}).to_string())
            }
        };
        topic(
            &broker,
            "payments",
            &[],
            &Vec::from_iter((0..300).map(payment)),
        )
        .await;
        until(|| TcpStream::connect(emulator.address).is_ok()).await;
        let (keys, errors) = (keys(emulator.address, "function"), dead_letters("dead"));
        let mut worker = started(
            &broker,
            &[format!("name=c\ntopics=payments\n{keys}{errors}")],
        );
        let dead = records(broker.address, "dead", 1).await;
        assert_eq!(dead[0].value.as_deref(), payment(77).value.as_deref());
        let read = || std::fs::read_to_string(&file).unwrap_or_default();
        until(|| read().matches('\n').count() >= 299).await;
        assert_eq!(worker.stop(), 0, "{}", worker.log());

        let mut seen: Vec<Value> = read()
            .lines()
            .map(|line| line.parse().expect("JSON"))
            .collect();
        seen.sort_by_key(|record| record["place"][1].as_i64());
        let numbers = (0..300).step_by(2).chain((1..300).step_by(2));
        let expected = numbers.filter(|n| *n != 77).map(|n| {
            json!({"servers": [broker.address.to_string()], "place": ["payments", n % 2, n / 2],
                   "key": key(n), "amount": n, "trace": "0080ff"})
        });
        assert_eq!(seen, Vec::from_iter(expected));
    })
    .await;
}

/// The emulator checks no signatures, and an ARN in the path is escaped twice in one.
#[tokio::test(flavor = "multi_thread")]
async fn the_signature_for_an_arn_is_botocores_full_only() {
    let python = installed("lambda").join("bin/python");
    within(120, "a signature", async {
        let broker = broker().await;
        topic(&broker, "payments", &[], &[Record::of("x")]).await;
        let lambda = Lambda::start(|_| Reply::Succeed);
        let arn = "aws.lambda.function.name=arn:aws:lambda:eu-west-1:123456789012:function:score:$LATEST\n";
        let _worker = started(&broker, &[lambda.connector("c", arn)]);
        until(|| !lambda.invocations().is_empty()).await;
        let request = lambda.invocations().remove(0).request;
        let sent = json!({"path": request.path, "headers": request.headers, "body": request.body});
        let output = Command::new(python)
            .arg(source_path("aws/lambda/signature.py"))
            .args([SECRET, &sent.to_string()])
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .stderr(Stdio::inherit())
            .output();
        let expected = String::from_utf8(output.expect("python starts").stdout).expect("text");
        let signature = request.headers["authorization"].split("Signature=").nth(1);
        assert_eq!(signature, Some(expected.trim()));
    })
    .await;
}
