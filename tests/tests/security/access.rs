//! `ottla access apply` against a real broker.

use std::process::Command;

use ottla_tests::broker::{Broker, binary};
use ottla_tests::client::Connection;
use ottla_tests::cluster::wait_for;
use ottla_tests::security::{ADMIN, Sasl, Scram};
use ottla_tests::within;
use serde_json::{Value, json};

#[tokio::test]
async fn a_file_creates_and_deletes_a_user_with_its_acls() {
    within(180, "ottla access apply", async {
        let (broker, security) = Broker::start_secured(&[]).await;
        let run = |user: Value, properties: &str| {
            let file = security.write("users.json", json!({"users": {"shop": user}}).to_string());
            Command::new(binary())
                .args(["access", "apply", &file])
                .args(["--bootstrap-server", &broker.address.to_string()])
                .args(["--command-config", properties, "--timeout-seconds", "60"])
                .env("SHOP", "shop-secret")
                .output()
                .unwrap()
        };
        let apply = |user: Value| {
            let output = run(user, &security.java_properties(ADMIN));
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let sasl = Sasl::scram(Scram::Sha512, "shop", "shop-secret");
        let login = security.tls().with_sasl(sasl);
        let logs_in = async |expected: bool| {
            let is_in = Connection::open_as(broker.address, &login).await.is_ok();
            match is_in == expected {
                true => Ok(()),
                false => Err(format!("logged in: {is_in}")),
            }
        };

        let acls = json!([{"topic": "payments", "operations": ["Read", "Write"]}]);
        let printed = apply(json!({"passwordVariable": "SHOP", "acls": acls}));
        assert!(printed.contains("2 created, 0 deleted"), "{printed}");
        wait_for("the user can log in", async || logs_in(true).await).await;

        let printed = apply(json!({"deleted": true}));
        assert!(
            printed.contains("0 set, 1 deleted. ACLs: 0 created, 2 deleted"),
            "{printed}"
        );
        wait_for("the user is refused", async || logs_in(false).await).await;
        let printed = apply(json!({"deleted": true}));
        assert!(
            printed.contains("0 set, 0 deleted. ACLs: 0 created, 0 deleted"),
            "{printed}"
        );

        // Permanent errors are not retried.
        for (user, expected) in [
            ("alice", "cannot list the ACLs"),
            ("nobody", "authentication as nobody failed"),
        ] {
            let output = run(json!({}), &security.java_properties(user));
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(
                !output.status.success() && error.contains(expected) && !error.contains("retrying"),
                "{error}"
            );
        }
    })
    .await;
}
