//! The two teams' subjects.

use ottla_tests::broker::free_address;
use ottla_tests::security::Security;
use serde_json::{Value, json};

use super::{CANARY, NONE, Site, service, with};

#[tokio::test(flavor = "multi_thread")]
async fn no_canary_crosses_the_registry() {
    let (security, address) = (Security::generate(), free_address());
    let keys = service(&security, address);
    let site = Site::start(security, Some(("registry", keys))).await;
    let [admin, alice, bob, _] = site.members(address);
    let schema = |name: &str| json!({"schema": json!({"type": "enum", "name": "E", "symbols": [name]}).to_string()});
    let (own, foreign) = (schema("own"), schema(CANARY));
    bob.gets(
        "POST /subjects/b.in-value/versions",
        &foreign,
        200,
        r#""id":1"#,
    )
    .await;
    alice
        .gets("POST /subjects/a.in-value/versions", &own, 200, r#""id":2"#)
        .await;
    bob.gets("POST /subjects/b.canary/versions", &own, 200, r#""id":2"#)
        .await;
    admin
        .gets("POST /subjects/common/versions", &own, 200, "")
        .await;
    admin
        .gets(
            "POST /subjects/:.canary:a.in-value/versions",
            &foreign,
            200,
            "",
        )
        .await;
    alice
        .gets(
            "PUT /config/a.alias",
            &json!({"alias": "b.in-value"}),
            200,
            "",
        )
        .await;

    let body = with(&own, json!({"compatibility": "NONE", "mode": "IMPORT"}));
    let on_subject = [
        "POST /subjects/@",
        "DELETE /subjects/@",
        "GET /subjects/@/metadata",
        "GET /subjects/@/versions",
        "POST /subjects/@/versions",
        "GET /subjects/@/versions/1",
        "DELETE /subjects/@/versions/1",
        "GET /subjects/@/versions/1/schema",
        "GET /subjects/@/versions/1/referencedby",
        "POST /compatibility/subjects/@/versions",
        "POST /compatibility/subjects/@/versions/1",
    ];
    for request in on_subject {
        for name in ["b.in-value", ":.:b.in-value", "a.alias"] {
            alice.is_refused(&request.replace('@', name), &body).await;
        }
    }
    for setting in ["config", "mode"] {
        alice.sees(&format!("/{setting}"), "").await;
        for request in [
            "GET /@/b.in-value",
            "PUT /@/b.in-value",
            "DELETE /@/b.in-value",
            "PUT /@",
            "DELETE /@",
            "PUT /@/:.:",
        ] {
            alice
                .is_refused(&request.replace('@', setting), &body)
                .await;
        }
    }
    alice.is_refused("PUT /mode/a.new", &body).await;
    let found: Value = serde_json::from_str(&bob.sees("/schemas/ids/1", CANARY).await).unwrap();
    for path in [
        "ids/1",
        "ids/1?subject=a.in-value",
        "ids/1/schema",
        "ids/1/subjects",
        "ids/1/versions",
        "guids/@",
        "guids/@/ids",
    ] {
        let path = path.replace('@', found["guid"].as_str().unwrap());
        alice
            .is_refused(&format!("GET /schemas/{path}"), NONE)
            .await;
    }
    for path in [
        "/subjects",
        "/schemas?subjectPrefix=:*:",
        "/schemas/ids/2/subjects",
        "/schemas/ids/2/versions",
    ] {
        alice.sees(path, "a.in-value").await;
    }
    alice.sees("/contexts", r#"["."]"#).await;
    alice
        .gets("POST /subjects/a.in-value", &foreign, 404, "")
        .await;

    let referring = |subject: &str| json!({"schema": r#"["null", "E"]"#, "references": [{"name": "E", "subject": subject, "version": 1}]});
    alice
        .is_refused("POST /subjects/a.ref/versions", &referring("b.in-value"))
        .await;
    alice
        .gets(
            "POST /subjects/a.ref/versions",
            &referring("common"),
            200,
            "",
        )
        .await;
    alice
        .gets("POST /subjects/common/versions", &own, 200, "")
        .await;
    alice
        .is_refused("POST /subjects/common/versions", &schema("new"))
        .await;
    alice.gets("DELETE /subjects/a.ref", NONE, 200, "").await;
}
