//! A schema in a request, and how it compares with the versions of its subject.

use std::cell::OnceCell;
use std::time::{Duration, Instant};

use ottla_schema::limits::{MAX_BYTES, MAX_DEPENDENCIES};
use ottla_schema::{Format, Schema};
use ottla_security::acl::Operation;
use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

use super::config;
use super::contracts::{self, numbered};
use super::request::Request;
use crate::compatibility::{self, Level};
use crate::error::{Code, Result, invalid_schema};
use crate::model::content::{Annotation, Content, Fingerprint, Reference};
use crate::model::state::{State, Version};
use crate::model::subject;

const COMPARISON_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Body {
    schema: Option<Box<str>>,
    schema_type: Option<String>,
    references: Option<Box<[Reference]>>,
    #[serde(default)]
    metadata: Value,
    #[serde(default)]
    rule_set: Value,
    id: Option<i32>,
    guid: Option<String>,
    version: Option<i32>,
}

pub struct Candidate<'a> {
    state: &'a State,
    pub subject: String,
    pub id: Option<i32>,
    /// Counts only beside an id, as in an import.
    pub guid: Option<Uuid>,
    pub version: Option<i32>,
    /// The text as it was sent, with the metadata and rules that a new version would get.
    pub content: Content,
    /// The metadata and the rules as they were sent. An omitted one matches any.
    pub given: [Option<Annotation>; 2],
    pub normalizes: bool,
    config: Value,
    parsed: OnceCell<Result<Schema>>,
    deadline: Instant,
}

impl<'a> Candidate<'a> {
    pub fn new(state: &'a State, request: &Request, subject: String) -> Result<Candidate<'a>> {
        let body = Body::deserialize(request.json()?).map_err(invalid_schema)?;
        let metadata = contracts::checked("metadata", &body.metadata).map_err(invalid_schema)?;
        let rules = contracts::checked("ruleSet", &body.rule_set).map_err(invalid_schema)?;
        let latest = state
            .versions(&subject, false)
            .next_back()
            .map(|version| &version.schema.content);
        let format = body.schema_type.filter(|name| !name.is_empty());
        let mut content = match (body.schema.filter(|text| !text.trim().is_empty()), latest) {
            (Some(text), _) => Content {
                format: format
                    .map_or(Ok(Format::Avro), |name| name.parse())
                    .map_err(invalid_schema)?,
                text,
                references: body.references.unwrap_or_default(),
                metadata: latest
                    .map(|latest| latest.metadata.clone())
                    .unwrap_or_default(),
                rules: latest
                    .map(|latest| latest.rules.clone())
                    .unwrap_or_default(),
            },
            (None, Some(latest)) if !metadata.is_null() || !rules.is_null() => latest.clone(),
            (None, _) => return Err(invalid_schema("the field schema is missing or empty")),
        };
        if content.text.len() > MAX_BYTES {
            return Err(
                Code::SchemaTooLarge.with(format!("the schema is larger than {MAX_BYTES} bytes"))
            );
        }
        if content.references.len() > MAX_DEPENDENCIES {
            return Err(invalid_schema(format!(
                "it has more than {MAX_DEPENDENCIES} references"
            )));
        }
        for reference in &content.references {
            let name = subject::qualify(subject::context(&subject), &reference.subject);
            request.require(Operation::Read, &name)?;
        }
        for reference in content
            .references
            .iter_mut()
            .filter(|reference| reference.version == -1)
        {
            let name = subject::qualify(subject::context(&subject), &reference.subject);
            reference.version = state.referenced(&name, -1, false)?.number;
        }
        let config = config::effective(state, request, &subject);
        for (name, given, merged) in [
            ("Metadata", &metadata, &mut content.metadata),
            ("RuleSet", &rules, &mut content.rules),
        ] {
            let own = if given.is_null() {
                &merged.value()
            } else {
                given
            };
            let layers = [
                &config[format!("default{name}")],
                own,
                &config[format!("override{name}")],
            ];
            *merged = Annotation::new(contracts::merge(layers));
        }
        let id = body.id.filter(|id| *id > 0);
        let guid = body.guid.filter(|text| id.is_some() && !text.is_empty());
        let guid = guid.map(|text| text.parse::<Uuid>()).transpose();
        Ok(Candidate {
            state,
            subject,
            id,
            guid: guid.map_err(|_| invalid_schema("the field guid is not a UUID"))?,
            version: body.version.filter(|version| *version > 0),
            content,
            given: [metadata, rules]
                .map(|given| (!given.is_null()).then(|| Annotation::new(given))),
            normalizes: request.flag("normalize") || config["normalize"] == true,
            config,
            parsed: OnceCell::new(),
            deadline: Instant::now() + COMPARISON_TIME_MAX,
        })
    }

    pub fn context(&self) -> &str {
        subject::context(&self.subject)
    }

    pub fn schema(&self) -> Result<&Schema> {
        let parsed = self
            .parsed
            .get_or_init(|| self.state.parse(self.context(), &self.content));
        parsed.as_ref().map_err(Clone::clone)
    }

    /// Only a new schema needs valid names: a stored or imported one must stay usable.
    pub fn check_names(&self) -> Result<()> {
        match self.schema()? {
            Schema::Avro(schema) => schema.check_names().map_err(invalid_schema),
            _ => Ok(()),
        }
    }

    fn check_time(&self) -> Result<()> {
        if Instant::now() < self.deadline {
            return Ok(());
        }
        let message = format!(
            "comparing the schema with the subject's versions took more than {COMPARISON_TIME_MAX:?}"
        );
        Err(Code::Timeout.with(message))
    }

    /// Whether everything but the text is equal.
    fn has_attributes_of(&self, stored: &Content) -> bool {
        let matches = |given: &Option<Annotation>, merged: &Annotation, stored: &Annotation| {
            given
                .as_ref()
                .is_none_or(|given| given == stored || merged == stored)
        };
        let ([metadata, rules], own) = (&self.given, &self.content);
        own.format == stored.format
            && own.has_references_of(stored)
            && matches(rules, &own.rules, &stored.rules)
            && (matches(metadata, &own.metadata, &stored.metadata)
                || numbered(&own.metadata, None) == numbered(&stored.metadata, None))
    }

    /// The newest of the eligible versions that has this schema.
    pub fn find(&self, is_eligible: impl Fn(&Version) -> bool) -> Result<Option<&'a Version>> {
        let versions = self.state.versions(&self.subject, true).rev();
        let versions: Vec<_> = versions
            .filter(|v| is_eligible(v) && self.has_attributes_of(&v.schema.content))
            .collect();
        let with_text = |text: &str| {
            versions
                .iter()
                .copied()
                .find(|version| *version.schema.content.text == *text)
        };
        // This also finds a mirrored schema that the parser rejects.
        if let Some(version) = with_text(&self.content.text) {
            return Ok(Some(version));
        }
        if let Some(version) = with_text(&self.stored_text()?) {
            return Ok(Some(version));
        }
        let (own, mut reordered) = (Fingerprint::of(self.schema()?), None);
        for version in versions {
            self.check_time()?;
            let Some(stored) = self.state.fingerprint(self.context(), &version.schema) else {
                continue;
            };
            if stored.canonical == own.canonical {
                return Ok(Some(version));
            }
            if stored.normalized == own.normalized && (self.normalizes || version.schema.is_foreign)
            {
                reordered = reordered.or(Some(version));
            }
        }
        Ok(reordered)
    }

    pub fn stored_text(&self) -> Result<String> {
        let schema = self.schema()?;
        Ok(if self.normalizes {
            schema.normalized()
        } else {
            schema.canonical()
        })
    }

    pub fn level(&self) -> Result<Level> {
        config::level(&self.config[config::LEVEL])
    }

    /// Why the schema cannot follow these versions, which ascend. Empty if it can.
    pub fn incompatibilities(
        &self,
        versions: impl DoubleEndedIterator<Item = &'a Version>,
    ) -> Result<Vec<String>> {
        let (schema, level) = (self.schema()?, self.level()?);
        let group = |content: &Content| {
            let property = self.config["compatibilityGroup"].as_str()?;
            Some(content.metadata.value()["properties"][property].clone())
        };
        let own_group = group(&self.content);
        let count = match level {
            Level::None => 0,
            _ if level.is_transitive() => usize::MAX,
            _ => 1,
        };
        for version in versions
            .rev()
            .filter(|version| group(&version.schema.content) == own_group)
            .take(count)
        {
            self.check_time()?;
            let reasons = match self.state.parse(self.context(), &version.schema.content) {
                Ok(existing) => compatibility::check(level, schema, version.number, &existing),
                Err(error) => vec![format!(
                    "version {} cannot be compared. {error}",
                    version.number
                )],
            };
            if !reasons.is_empty() {
                return Ok(reasons);
            }
        }
        Ok(Vec::new())
    }
}
