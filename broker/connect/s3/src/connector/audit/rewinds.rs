//! The index of the manifests at which a chain goes back, which lets a search by offset skip all others. An entry is only
//! a hint: it is written before its manifest, and has no content.

use ottla_connect::audit::{MANIFESTS, parse_manifest_name};

pub const CONTENT: &[u8] = b"{}";
const DIRECTORY: &str = "/_rewinds";

/// The index's counterpart of a manifest's name or directory.
pub fn entry_name(manifest: &str) -> String {
    manifest.replacen(MANIFESTS, &format!("{MANIFESTS}{DIRECTORY}"), 1)
}

/// The number of an entry's manifest.
pub fn parse_entry_name(name: &str) -> Option<u64> {
    let rest = name.strip_prefix(MANIFESTS)?.strip_prefix(DIRECTORY)?;
    parse_manifest_name(&format!("{MANIFESTS}{rest}")).map(|(_, _, sequence)| sequence)
}
