//! Finds a role's policies in a file: policy documents, alone or as the AWS CLI prints them.

use ottla_proto::config::properties;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::names::ClusterArn;
use super::statement::Statement;

/// How many wrappers may surround a policy.
const DEPTH_MAX: usize = 8;

/// A policy document, or what contains one. Raw values keep duplicate keys, so that they are refused.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", expecting = "a policy document")]
struct Wrapper {
    statement: Option<Box<RawValue>>,
    #[serde(alias = "PolicyDocument", alias = "PolicyVersion", alias = "Policy")]
    document: Option<Box<RawValue>>,
    role_detail_list: Option<Vec<Role>>,
    #[serde(default)]
    policies: Vec<ManagedPolicy>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Role {
    arn: String,
    role_name: String,
    role_policy_list: Vec<InlinePolicy>,
    attached_managed_policies: Vec<Attachment>,
    permissions_boundary: Option<Attachment>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InlinePolicy {
    policy_name: String,
    policy_document: Box<RawValue>,
}

#[derive(Deserialize)]
struct Attachment {
    #[serde(rename = "PolicyArn", alias = "PermissionsBoundaryArn")]
    arn: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ManagedPolicy {
    arn: String,
    #[serde(default)]
    policy_version_list: Vec<Version>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    document: Box<RawValue>,
    is_default_version: bool,
}

pub struct Policies<'a> {
    pub cluster: &'a ClusterArn,
    role: &'a str,
    /// Whether a file listed roles to choose from.
    pub has_role: bool,
    pub statements: Vec<Statement>,
    /// Each permissions boundary must allow an action too.
    pub boundaries: Vec<Vec<Statement>>,
}

impl<'a> Policies<'a> {
    pub fn new(cluster: &'a ClusterArn, role: &'a str) -> Policies<'a> {
        Policies {
            cluster,
            role,
            has_role: false,
            statements: Vec::new(),
            boundaries: Vec::new(),
        }
    }

    /// The file may hold the output of several commands.
    pub fn add_file(&mut self, origin: &str, bytes: &[u8]) -> Result<(), String> {
        let text = properties::decode(bytes).map_err(|error| error.to_string())?;
        let values = serde_json::Deserializer::from_str(&text).into_iter::<Box<RawValue>>();
        let values: Vec<_> = values.collect::<Result<_, _>>().map_err(|error| {
            format!("invalid JSON: {error}. The AWS CLI prints JSON with --output json")
        })?;
        let statements = self.read_each(origin, &values, 0)?;
        self.statements.extend(statements);
        Ok(())
    }

    fn read_each(
        &mut self,
        origin: &str,
        values: &[Box<RawValue>],
        depth: usize,
    ) -> Result<Vec<Statement>, String> {
        match values {
            [] => return Err("there is no policy in it".into()),
            [value] => return self.read(origin, value, depth),
            _ => {}
        }
        let mut statements = Vec::new();
        for (number, value) in (1..).zip(values) {
            let read = self.read(&format!("{origin}, policy {number}"), value, depth);
            statements.extend(read.map_err(|why| format!("policy {number}: {why}"))?);
        }
        Ok(statements)
    }

    fn read(
        &mut self,
        origin: &str,
        raw: &RawValue,
        depth: usize,
    ) -> Result<Vec<Statement>, String> {
        if depth > DEPTH_MAX {
            return Err(format!(
                "the policy is nested more than {DEPTH_MAX} levels deep"
            ));
        }
        if raw.get().starts_with('[') {
            return self.read_each(origin, &one_or_many(raw)?, depth + 1);
        }
        if raw.get().starts_with('"') {
            let inner = RawValue::from_string(parse(raw)?);
            let inner = inner
                .map_err(|error| format!("the policy in the string is invalid JSON: {error}"))?;
            return self.read(origin, &inner, depth + 1);
        }
        let wrapper: Wrapper = parse(raw)?;
        match (wrapper.statement, wrapper.document, wrapper.role_detail_list) {
            (Some(list), None, None) => {
                let list: Vec<Box<RawValue>> = one_or_many(&list)?;
                let statements = (1..).zip(list).map(|(number, raw)| {
                    Statement::parse(format!("{origin}, statement {number}"), &raw, self.cluster)
                        .map_err(|why| format!("statement {number}: {why}"))
                });
                statements.collect()
            }
            (None, Some(document), None) => self.read(origin, &document, depth + 1),
            (None, None, Some(roles)) => self.read_role(&roles, &wrapper.policies, depth + 1),
            _ => Err("expected a policy document with a Statement, or the output of aws iam get-role-policy, \
                      get-policy-version or get-account-authorization-details"
                .into()),
        }
    }

    fn read_role(
        &mut self,
        roles: &[Role],
        managed: &[ManagedPolicy],
        depth: usize,
    ) -> Result<Vec<Statement>, String> {
        let name = self.role;
        let role = roles
            .iter()
            .find(|role| role.arn == name || role.role_name == name);
        let role =
            role.ok_or_else(|| format!("it has no role {name:?}. Select one with --role"))?;
        self.has_role = true;
        let document = |Attachment { arn }: &Attachment| {
            let policies = managed.iter().filter(|policy| policy.arn == *arn);
            let mut versions = policies.flat_map(|policy| &policy.policy_version_list);
            let version = versions.find(|version| version.is_default_version);
            version.map(|version| &*version.document).ok_or_else(|| {
                format!("it lacks the role's policy {arn:?}. Use --filter Role LocalManagedPolicy AWSManagedPolicy")
            })
        };
        let mut read = |name: &str, raw: &RawValue| {
            let origin = format!("policy {name:?}");
            self.read(&origin, raw, depth)
                .map_err(|why| format!("{origin}: {why}"))
        };
        let mut statements = Vec::new();
        for policy in &role.role_policy_list {
            statements.extend(read(&policy.policy_name, &policy.policy_document)?);
        }
        for policy in &role.attached_managed_policies {
            statements.extend(read(&policy.arn, document(policy)?)?);
        }
        if let Some(policy) = &role.permissions_boundary {
            let boundary = read(&policy.arn, document(policy)?)?;
            self.boundaries.push(boundary);
        }
        Ok(statements)
    }
}

pub fn parse<T: DeserializeOwned>(raw: &RawValue) -> Result<T, String> {
    serde_json::from_str(raw.get()).map_err(|error| {
        // The position is relative to this part of the file.
        let position = format!(" at line {} column {}", error.line(), error.column());
        error.to_string().trim_end_matches(&position).to_owned()
    })
}

pub fn one_or_many<T: DeserializeOwned>(raw: &RawValue) -> Result<Vec<T>, String> {
    match raw.get().starts_with('[') {
        true => parse(raw),
        false => Ok(vec![parse(raw)?]),
    }
}
