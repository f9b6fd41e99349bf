//! The `kafka-cluster` actions, and the actions and resources to which one statement of a policy applies.

use ottla_admin::acls::Operation::{self, *};
use ottla_admin::acls::ResourceType::{self, Cluster, Group, Topic, TransactionalId};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::documents::{one_or_many, parse};
use super::names::{self, ClusterArn, Glob, Pattern, Truth};

const SERVICE: &str = "kafka-cluster:";
pub const KINDS: [ResourceType; 4] = [Cluster, Topic, Group, TransactionalId];

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Action {
    pub name: &'static str,
    pub kind: ResourceType,
}

pub const CONNECT: Action = Action {
    name: "Connect",
    kind: Cluster,
};

/// The other actions, each with the ACL that the MSK Developer Guide calls equivalent.
const ACLS: [(&str, ResourceType, Operation); 18] = [
    ("DescribeCluster", Cluster, Describe),
    ("AlterCluster", Cluster, Alter),
    (
        "DescribeClusterDynamicConfiguration",
        Cluster,
        DescribeConfigs,
    ),
    ("AlterClusterDynamicConfiguration", Cluster, AlterConfigs),
    ("WriteDataIdempotently", Cluster, IdempotentWrite),
    ("DescribeTopic", Topic, Describe),
    ("ReadData", Topic, Read),
    ("WriteData", Topic, Write),
    ("CreateTopic", Topic, Create),
    ("AlterTopic", Topic, Alter),
    ("DeleteTopic", Topic, Delete),
    ("DescribeTopicDynamicConfiguration", Topic, DescribeConfigs),
    ("AlterTopicDynamicConfiguration", Topic, AlterConfigs),
    ("DescribeGroup", Group, Describe),
    ("AlterGroup", Group, Read),
    ("DeleteGroup", Group, Delete),
    ("DescribeTransactionalId", TransactionalId, Describe),
    ("AlterTransactionalId", TransactionalId, Write),
];

/// The actions that have an ACL.
pub fn actions() -> impl Iterator<Item = (Action, Operation)> {
    ACLS.into_iter()
        .map(|(name, kind, operation)| (Action { name, kind }, operation))
}

/// Unknown elements are refused, because a misspelled one may have been meant to restrict.
#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    rename_all = "PascalCase",
    expecting = "a statement"
)]
struct Elements {
    sid: Option<String>,
    effect: Value,
    action: Option<Box<RawValue>>,
    not_action: Option<Box<RawValue>>,
    resource: Option<Box<RawValue>>,
    not_resource: Option<Box<RawValue>>,
    condition: Option<Map<String, Value>>,
    principal: Option<Value>,
    not_principal: Option<Value>,
}

struct Resource {
    kind: ResourceType,
    name: Glob,
    /// The ARN has a policy variable, for which `name` has a wildcard.
    has_variable: bool,
}

impl Resource {
    fn matches(&self, kind: ResourceType, pattern: &Pattern) -> Truth {
        match (self.kind == kind, self.has_variable) {
            (false, _) => Truth::No,
            (true, false) => self.name.matches(pattern),
            (true, true) => self.name.matches(pattern).min(Truth::Unknown),
        }
    }
}

pub struct Statement {
    /// The file, policy and position, for messages.
    pub origin: String,
    pub is_deny: bool,
    pub unknown_actions: Vec<String>,
    actions: Vec<Action>,
    resources: Vec<Resource>,
    is_not_resource: bool,
    /// An element that ACLs cannot evaluate.
    restriction: Option<&'static str>,
}

impl Statement {
    pub fn parse(
        origin: String,
        raw: &RawValue,
        cluster: &ClusterArn,
    ) -> Result<Statement, String> {
        let elements: Elements = parse(raw)?;
        let is_deny = match elements.effect.as_str() {
            Some("Allow") => false,
            Some("Deny") => true,
            _ => return Err(r#"Effect must be "Allow" or "Deny""#.into()),
        };
        let (globs, is_not_action) = either("Action", elements.action, elements.not_action)?;
        let all = || actions().map(|(action, _)| action).chain([CONNECT]);
        let is_named = |glob: &String, action: Action| {
            let name = format!("{SERVICE}{}", action.name);
            names::matches(&glob.to_ascii_lowercase(), &name.to_ascii_lowercase())
        };
        // IAM refuses these. Ignoring one could drop a Deny.
        let is_malformed = |glob: &&String| {
            *glob != "*" && !glob.contains(':') || glob.contains(|c: char| !c.is_ascii_graphic())
        };
        if let Some(glob) = globs.iter().find(is_malformed) {
            return Err(format!(
                "the action {glob:?} is not of the form SERVICE:NAME"
            ));
        }
        let actions =
            Vec::from_iter(all().filter(|action| {
                globs.iter().any(|glob| is_named(glob, *action)) != is_not_action
            }));
        let is_unknown = |glob: &String| {
            glob.to_ascii_lowercase().starts_with(SERVICE)
                && !all().any(|action| is_named(glob, action))
        };
        let (arns, is_not_resource) = match actions.is_empty() {
            true => (Vec::new(), false),
            false => either("Resource", elements.resource, elements.not_resource)?,
        };
        let mut resources = Vec::new();
        for arn in &arns {
            if arn.trim() != arn {
                return Err(format!(
                    "the resource {arn:?} begins or ends with white space"
                ));
            }
            let glob = without_variables(arn);
            for kind in KINDS {
                // Fewer names in an Allow, or in the exceptions of a Deny, allow less.
                let names = cluster.names(&glob, kind, is_deny == is_not_resource)?;
                let has_variable = glob != *arn;
                resources.extend(names.into_iter().map(|name| Resource {
                    kind,
                    name,
                    has_variable,
                }));
            }
        }
        let restrictions = [
            (
                "Condition",
                elements.condition.is_some_and(|tests| !tests.is_empty()),
            ),
            ("Principal", elements.principal.is_some()),
            ("NotPrincipal", elements.not_principal.is_some()),
        ];
        Ok(Statement {
            origin: match elements.sid.filter(|sid| !sid.is_empty()) {
                Some(sid) => format!("{origin} ({sid:?})"),
                None => origin,
            },
            is_deny,
            unknown_actions: globs.into_iter().filter(is_unknown).collect(),
            actions,
            resources,
            is_not_resource,
            restriction: restrictions
                .into_iter()
                .find_map(|(name, is_set)| is_set.then_some(name)),
        })
    }

    /// The patterns at whose edges [`Statement::applies`] can change.
    pub fn patterns(&self, kind: ResourceType) -> impl Iterator<Item = &Pattern> {
        let of_kind = self
            .resources
            .iter()
            .filter(move |resource| resource.kind == kind);
        of_kind.map(|resource| &resource.name.around)
    }

    pub fn applies(&self, action: Action, pattern: &Pattern) -> Truth {
        if !self.actions.contains(&action) {
            return Truth::No;
        }
        let matches = self
            .resources
            .iter()
            .map(|resource| resource.matches(action.kind, pattern));
        let is_named = matches.max().unwrap_or(Truth::No);
        let applies = if self.is_not_resource {
            !is_named
        } else {
            is_named
        };
        match self.restriction {
            Some(_) => applies.min(Truth::Unknown),
            None => applies,
        }
    }

    /// Why [`Statement::applies`] is unknown.
    pub fn obstacles(&self, kind: ResourceType, pattern: &Pattern) -> Vec<String> {
        if let Some(element) = self.restriction {
            return vec![format!("its {element}")];
        }
        let unknown = self
            .resources
            .iter()
            .filter(|r| r.matches(kind, pattern) == Truth::Unknown);
        let obstacles = unknown.map(
            |Resource {
                 name, has_variable, ..
             }| match has_variable {
                true => "a policy variable".to_owned(),
                false if name.text.starts_with("*/") => format!(
                    "the name {:?} (if this * stands for the cluster's UUID, write the UUID)",
                    name.text
                ),
                false => format!("the name {:?}", name.text),
            },
        );
        obstacles.collect()
    }
}

/// The values of an element or of its negation, and whether it is the negation.
fn either(
    name: &str,
    plain: Option<Box<RawValue>>,
    negated: Option<Box<RawValue>>,
) -> Result<(Vec<String>, bool), String> {
    let (raw, is_negated) = match (plain, negated) {
        (Some(raw), None) => (raw, false),
        (None, Some(raw)) => (raw, true),
        _ => return Err(format!("it needs either {name} or Not{name}")),
    };
    match one_or_many::<String>(&raw) {
        Ok(values) if !values.is_empty() => Ok((values, is_negated)),
        _ => Err(format!(
            "{name} must be a string or a non-empty list of strings"
        )),
    }
}

/// Replaces each `${variable}` with a wildcard.
fn without_variables(mut arn: &str) -> String {
    let mut glob = String::new();
    while let Some((before, rest)) = arn.split_once("${") {
        glob.extend([before, "*"]);
        arn = rest.split_once('}').map_or("", |(_, after)| after);
    }
    glob + arn
}
