//! Generates the Rust side of `proto/*.proto`. protox parses them in Rust, so that a build needs no
//! `protoc` binary.
use std::error::Error;

const LINK_TYPES: [&str; 5] = ["Link", "LinkItem", "LinkSettings", "Mirror", "Setting"];
const HASHABLE: &str = "#[derive(Eq, Hash)]";
const JSON: &str = r#"#[doc(hidden)] #[derive(serde::Serialize, serde::Deserialize)] #[serde(rename_all = "snake_case")]"#;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = protox::compile(["metadata.proto", "peer.proto", "share.proto"], ["proto"])?;
    // `cleanup-markdown` is off, and a .proto comment is no doctest.
    let mut builder = tonic_prost_build::configure();
    for name in LINK_TYPES {
        builder = builder.type_attribute(format!(".ottla.metadata.v1.{name}"), "#[doc(hidden)]");
    }
    // prost derives these only for messages without repeated messages.
    for name in ["Extension", "LinkSettings", "Mirror"] {
        builder = builder.message_attribute(format!(".ottla.metadata.v1.{name}"), HASHABLE);
    }
    builder
        .enum_attribute(".ottla.metadata.v1.Extension.kind", HASHABLE)
        .type_attribute(".ottla.metadata.v1.LinkDefinition", JSON)
        .type_attribute(".ottla.metadata.v1.LinkState", JSON)
        .type_attribute(".ottla.metadata.v1.MirrorState", JSON)
        .bytes(".")
        // `metadata/security.rs` and `metadata/links.rs` implement Debug without the secrets.
        .skip_debug([
            ".ottla.metadata.v1.ScramKeys",
            ".ottla.metadata.v1.ScramDecoyKey",
            ".ottla.metadata.v1.LinkSettings",
        ])
        .enum_attribute("Extension.kind", "#[non_exhaustive]")
        .message_attribute(".ottla.peer.v1.RenewSession", "#[non_exhaustive]")
        .message_attribute(".ottla.peer.v1.SessionRenewed", "#[non_exhaustive]")
        .message_attribute(".ottla.peer.v1.CallerState", "#[non_exhaustive]")
        .message_attribute(".ottla.metadata.v1.Restore", "#[non_exhaustive]")
        .compile_fds(files)?;
    Ok(())
}
