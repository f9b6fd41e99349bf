//! Schemas of each format, a reference, a deleted subject and a compatibility level.

use crate::registry::support::Rest;

/// Registering a stored schema again returns its id.
const REGISTER: &str = r#"
    POST /subjects/hash/versions {<{"type":"fixed","name":"Hash","size":4}>} -> {"id": 1}
    POST /subjects/list/versions {<{"type":"array","items":"Hash"}>, "references": [{"name":"Hash","subject":"hash","version":1}]} -> {"id": 2}
    POST /subjects/json/versions {<{"type":"object"}>, "schemaType": "JSON"} -> {"id": 3}
    POST /subjects/proto/versions {<syntax = "proto3"; message A { int32 a = 1; }>, "schemaType": "PROTOBUF"} -> {"id": 4}
    POST /subjects/count/versions {<"int">} -> {"id": 5}
"#;
const ALTER: &str = r#"
    PUT /config/count {"compatibility": "FULL"} -> {"compatibility": "FULL"}
    POST /subjects/deleted/versions {<"string">} -> {"id": 6}
    DELETE /subjects/deleted -> [1]
"#;
const READ: &str = r#"
    GET /subjects -> ["count", "hash", "json", "list", "proto"]
    GET /subjects/deleted/versions?deleted=true -> [1]
    GET /schemas/ids/2/schema?format=resolved -> {"items": {"size": 4}}
    GET /subjects/hash/versions/1/referencedby -> [2]
"#;
/// The default level would allow the change from `int` to `long`.
const EXTEND: &str = r#"
    POST /subjects/count/versions {<"long">} -> !409
    POST /subjects/new/versions {<"long">} -> {"id": 7}
"#;

pub async fn write(registry: Rest) {
    registry.until("GET /health", "", "healthy").await;
    registry.script(&[REGISTER, ALTER, READ].concat()).await;
}

pub async fn check(registries: &[Rest]) {
    for registry in registries {
        registry.until("GET /health", "", "healthy").await;
        registry.script(&[READ, REGISTER].concat()).await;
    }
    registries[0].script(EXTEND).await;
}
