//! Follows references between subjects, and parses schemas with them.

use std::collections::HashSet;

use ottla_schema::limits::MAX_DEPENDENCIES;
use ottla_schema::{Dependency, Schema};
use uuid::Uuid;

use super::content::{Content, Fingerprint};
use super::state::{State, Stored, Version};
use super::subject;
use crate::error::{Result, invalid_schema};

impl State {
    /// Unqualified references name subjects in `context`.
    pub fn parse(&self, context: &str, content: &Content) -> Result<Schema> {
        let dependencies = self.dependencies(context, content)?;
        Schema::parse(content.format, &content.text, &dependencies).map_err(invalid_schema)
    }

    fn dependencies<'a>(
        &'a self,
        context: &str,
        content: &'a Content,
    ) -> Result<Vec<Dependency<'a>>> {
        let (mut seen, mut dependencies) = (HashSet::new(), Vec::new());
        let root = (context, content);
        self.collect(context, content, root, &mut seen, &mut dependencies)?;
        Ok(dependencies)
    }

    /// The limit on `seen` also limits the recursion.
    fn collect<'a>(
        &'a self,
        context: &str,
        content: &'a Content,
        root: (&str, &'a Content),
        seen: &mut HashSet<&'a str>,
        dependencies: &mut Vec<Dependency<'a>>,
    ) -> Result<()> {
        for reference in &content.references {
            if !seen.insert(&reference.name) {
                continue;
            }
            if seen.len() > MAX_DEPENDENCIES {
                return Err(invalid_schema(format!(
                    "it has more than {MAX_DEPENDENCIES} direct and indirect references"
                )));
            }
            // The version that the schema itself names wins over one that a dependency names.
            let name = subject::qualify(context, &reference.subject);
            let own = root.1.references.iter().find(|own| {
                own.name == reference.name && subject::qualify(root.0, &own.subject) == name
            });
            let version = self.referenced(&name, own.unwrap_or(reference).version, true)?;
            let referenced = &version.schema.content;
            self.collect(
                subject::context(&name),
                referenced,
                root,
                seen,
                dependencies,
            )?;
            dependencies.push(Dependency {
                name: &reference.name,
                text: &referenced.text,
            });
        }
        Ok(())
    }

    /// The target of a reference. Version -1 is the latest.
    pub fn referenced(&self, subject: &str, number: i32, with_deleted: bool) -> Result<&Version> {
        let version = match number {
            -1 => self.versions(subject, false).next_back(),
            _ => self
                .version(subject, number)
                .filter(|version| with_deleted || !version.is_deleted),
        };
        version.ok_or_else(|| {
            invalid_schema(format!(
                "the referenced version {number} of subject '{subject}' does not exist"
            ))
        })
    }

    /// The versions that reference a subject, or one version of it. Soft-deleted ones still decode records.
    pub fn referrers(
        &self,
        target: &str,
        number: Option<i32>,
        with_deleted: bool,
    ) -> impl Iterator<Item = (&str, &Version)> {
        self.all_versions().filter(move |(name, version)| {
            (with_deleted || !version.is_deleted)
                && version.schema.content.references.iter().any(|reference| {
                    number.is_none_or(|number| number == reference.version)
                        && subject::qualify(subject::context(name), &reference.subject) == target
                })
        })
    }

    /// `None` if the schema cannot be parsed.
    pub fn fingerprint(&self, context: &str, stored: &Stored) -> Option<Fingerprint> {
        stored.fingerprint.get().copied().or_else(|| {
            let schema = self.parse(context, &stored.content).ok()?;
            Some(*stored.fingerprint.get_or_init(|| Fingerprint::of(&schema)))
        })
    }

    /// Whether both describe the same data, so that they can share an id.
    pub fn is_equivalent(&self, context: &str, stored: &Stored, other: &Content) -> bool {
        let same_normalized = || {
            let theirs = Fingerprint::of(&self.parse(context, other).ok()?);
            Some(self.fingerprint(context, stored)?.normalized == theirs.normalized)
        };
        stored.content.format == other.format
            && stored.content.has_references_of(other)
            && (stored.content.text == other.text || same_normalized() == Some(true))
    }

    /// Whether a client that asks for `guid` would get a schema other than `content`. A digest covers neither the
    /// format nor the context, in which references can name other schemas.
    pub fn is_guid_taken(&self, guid: Uuid, context: &str, content: &Content) -> bool {
        let texts = |context, content| {
            let dependencies = self.dependencies(context, content).ok()?;
            Some(Vec::from_iter(dependencies.iter().map(|d| d.text)))
        };
        self.with_guid(guid).any(|(other, known)| {
            !self.is_same(other, known, content)
                || texts(other, &known.content) != texts(context, content)
        })
    }

    /// Equivalent, and with the same metadata and rules.
    pub fn is_same(&self, context: &str, stored: &Stored, other: &Content) -> bool {
        (&stored.content.metadata, &stored.content.rules) == (&other.metadata, &other.rules)
            && self.is_equivalent(context, stored, other)
    }
}
