//! Collects the schemas that a schema in a Confluent registry references.

use std::collections::HashSet;

use ottla_schema::Format;
use ottla_schema::limits::{MAX_BYTES, MAX_DEPENDENCIES};
use serde::Deserialize;

use super::{Reference, Registered};

/// A schema in a response of the registry.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Stored {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    subject: Option<String>,
}

impl Stored {
    /// Removes the first reference.
    fn next_reference(&mut self) -> Option<Reference> {
        let reference = self
            .references
            .as_mut()
            .filter(|all| !all.is_empty())?
            .remove(0);
        Some(self.qualified(reference))
    }

    /// A reference's subject is relative to this schema's context, as in `:.context:subject`.
    fn qualified(&self, mut reference: Reference) -> Reference {
        let qualified = self
            .subject
            .as_deref()
            .and_then(|subject| subject.strip_prefix(":.")?.split_once(':'));
        if let Some((context, _)) = qualified.filter(|_| !reference.subject.starts_with(":.")) {
            reference.subject = format!(":.{context}:{}", reference.subject);
        }
        reference
    }
}

/// Fetches each direct or indirect reference of `root` once.
pub async fn resolve<F>(root: Stored, fetch: impl Fn(Reference) -> F) -> Result<Registered, String>
where
    F: Future<Output = Result<Stored, String>>,
{
    let format = root
        .schema_type
        .as_deref()
        .map(str::parse::<Format>)
        .transpose();
    let mut registered = Registered {
        format: format
            .map_err(|error| error.to_string())?
            .unwrap_or_default(),
        references: root.references.clone().unwrap_or_default(),
        ..Registered::default()
    };
    let own = registered.references.iter().cloned();
    let own: Vec<_> = own.map(|reference| root.qualified(reference)).collect();
    let (mut seen, mut bytes) = (HashSet::new(), root.schema.len());
    let mut stack = vec![(None, root)];
    while let Some((name, mut stored)) = stack.pop() {
        let direct = stored.references.as_ref().map_or(0, Vec::len);
        if seen.len().max(direct) > MAX_DEPENDENCIES || bytes > MAX_BYTES {
            return Err(format!(
                "The schema exceeds the limit of {MAX_DEPENDENCIES} references or {MAX_BYTES} bytes"
            ));
        }
        match (stored.next_reference(), name) {
            (None, None) => registered.text = stored.schema,
            (None, Some(name)) => registered.dependencies.push((name, stored.schema)),
            (Some(reference), name) => {
                stack.push((name, stored));
                if seen.insert(reference.name.clone()) {
                    // As in the registry, the version that the root names wins over one that a dependency names.
                    let own = own
                        .iter()
                        .find(|own| own.name == reference.name && own.subject == reference.subject);
                    let referenced = fetch(own.unwrap_or(&reference).clone()).await?;
                    bytes += referenced.schema.len();
                    stack.push((Some(reference.name), referenced));
                }
            }
        }
    }
    Ok(registered)
}
