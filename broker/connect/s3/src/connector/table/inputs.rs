//! The schemas that a connector's converters give the records of a topic.

use ottla_connect::codec::Options;
use ottla_connect::codec::describe::connect_schema;
use ottla_connect::config::with_prefix;
use ottla_connect::converter::given_schema;
use ottla_connect::converter::registry::{Registered, RegistryClass};
use ottla_connect::data::SchemaRef;
use ottla_connect::error::ConnectError;
use ottla_connect_sdk::clients::schemas::SchemaClient;
use ottla_schema::{Dependency, Schema};

use super::{Question, wrong};

const CONTENT: &str = "value.converter.schema.content";

/// All versions of the value's schema, oldest first. There is at least one.
pub fn values(question: &Question<'_>, topic: &str) -> Result<Vec<SchemaRef>, ConnectError> {
    if let Some(text) = question.schema {
        return given("--schema", text);
    }
    if !question.avro_schemas.is_empty() {
        let of_text = |text: &String| Registered {
            text: text.clone(),
            ..Registered::default()
        };
        let versions: Vec<_> = question.avro_schemas.iter().map(of_text).collect();
        return convert(question, "value", &versions)
            .or_else(|e| wrong(format!("--avro-schema: {e}")));
    }
    let subject = question
        .subject
        .map_or_else(|| default_subject(question, "value", topic), str::to_owned);
    match (class(question, "value"), question.props.get(CONTENT)) {
        (Some(class), _) => match registered(question, class, "value", &subject)? {
            none if none.is_empty() => wrong(format!(
                "the registry has no subject {subject:?}: produce a record first, or name the subject with --subject"
            )),
            versions => Ok(versions),
        },
        (None, Some(text)) => given(CONTENT, text),
        (None, None) => wrong(format!(
            "the connector's configuration has no record schema: give --schema, or set {CONTENT}. If the worker \
             sets the converter, give --worker-config"
        )),
    }
}

/// The newest version of the key's schema, if a registry has one.
pub fn key(question: &Question<'_>, topic: &str) -> Result<Option<SchemaRef>, ConnectError> {
    let uses_files = question.schema.is_some() || !question.avro_schemas.is_empty();
    match class(question, "key").filter(|_| !uses_files) {
        None => Ok(None),
        Some(class) => Ok(registered(
            question,
            class,
            "key",
            &default_subject(question, "key", topic),
        )?
        .pop()),
    }
}

fn default_subject(question: &Question<'_>, part: &str, topic: &str) -> String {
    if class(question, part) != Some(RegistryClass::GlueAvro) {
        return format!("{topic}-{part}");
    }
    let name = question.props.get(&format!("{part}.converter.schemaName"));
    name.map_or(topic, |name| name.trim()).to_owned()
}

fn given(name: &str, text: &str) -> Result<Vec<SchemaRef>, ConnectError> {
    given_schema(text)
        .map(|schema| vec![schema])
        .or_else(|e| wrong(format!("{name}: {e}")))
}

fn class(question: &Question<'_>, part: &str) -> Option<RegistryClass> {
    RegistryClass::named(question.props.get(&format!("{part}.converter"))?)
}

fn registered(
    question: &Question<'_>,
    class: RegistryClass,
    part: &str,
    subject: &str,
) -> Result<Vec<SchemaRef>, ConnectError> {
    let props = with_prefix(question.props, &format!("{part}.converter."));
    SchemaClient::new(class, &props, question.context)
        .and_then(|client| client.history(subject, &props, question.context))
        .and_then(|versions| convert(question, part, &versions))
        .or_else(|e| {
            wrong(format!(
                "{part}.converter: cannot read subject {subject:?}: {e}"
            ))
        })
}

fn convert(
    question: &Question<'_>,
    part: &str,
    versions: &[Registered],
) -> Result<Vec<SchemaRef>, ConnectError> {
    let options = Options::read(&with_prefix(question.props, &format!("{part}.converter.")))?;
    let message = question.message.filter(|_| part == "value");
    let mut schemas = Vec::new();
    for version in versions {
        let dependencies = Vec::from_iter(
            version
                .dependencies
                .iter()
                .map(|(name, text)| Dependency { name, text }),
        );
        let parsed = Schema::parse(version.format, &version.text, &dependencies);
        schemas.extend(connect_schema(
            &parsed.or_else(|e| wrong(e.to_string()))?,
            message,
            &options,
        )?);
    }
    if schemas.is_empty() && !versions.is_empty() {
        return wrong("no version has the Protobuf message: give its full name with --message");
    }
    Ok(schemas)
}
