//! Evaluates the policies for each action and pattern of names, and chooses ACLs that allow only what is certain.

use std::collections::{BTreeMap, BTreeSet};

use ottla_admin::acls::{Operation, ResourceType};
use ottla_node::security::authorizer::OWN_TOPICS;
use serde_json::{Value, json};

use super::documents::Policies;
use super::names::{Pattern, Truth};
use super::statement::{Action, CONNECT, Statement, actions};

#[derive(Default)]
pub struct Translation {
    /// The operations for each resource type, pattern and "is a deny ACL".
    pub acls: BTreeMap<(ResourceType, Pattern, bool), Vec<Operation>>,
    /// What the policies allow, or seem meant to allow, and the ACLs do not.
    pub omissions: BTreeSet<String>,
}

pub fn translate(policies: &Policies) -> Translation {
    let mut translation = Translation::default();
    for statement in policies.all() {
        for action in &statement.unknown_actions {
            let origin = &statement.origin;
            translation.omit(format!(
                "{origin}: the action {action:?} is unknown, and was ignored"
            ));
        }
    }
    let cluster = Pattern::around(&policies.cluster.uuid);
    if translation.evaluate(policies, CONNECT, &cluster) != Truth::Yes {
        translation.omit(
            "the user gets no ACLs, because the policies do not always allow kafka-cluster:Connect on this cluster. \
             Check --cluster-arn, and give all policies of the role"
                .into(),
        );
        return translation;
    }
    for (action, operation) in actions() {
        let patterns = match action.kind {
            ResourceType::Cluster => BTreeSet::from([cluster.clone()]),
            kind => {
                let named = policies
                    .all()
                    .flat_map(|statement| statement.patterns(kind));
                named.cloned().chain([Pattern::around("*")]).collect()
            }
        };
        translation.add(policies, action, operation, patterns);
    }
    translation
}

impl Policies<'_> {
    fn all(&self) -> impl Iterator<Item = &Statement> {
        self.statements
            .iter()
            .chain(self.boundaries.iter().flatten())
    }

    fn allow(&self, action: Action, pattern: &Pattern) -> Truth {
        let verdict = |statements: &Vec<Statement>| {
            let any = |is_deny: bool| {
                let of_effect = statements.iter().filter(|s| s.is_deny == is_deny);
                of_effect
                    .map(|s| s.applies(action, pattern))
                    .max()
                    .unwrap_or(Truth::No)
            };
            any(false).min(!any(true))
        };
        self.boundaries
            .iter()
            .map(verdict)
            .fold(verdict(&self.statements), Truth::min)
    }
}

/// The action that AWS requires beside this one on the same resource. Kafka's ACL would imply it.
fn required(action: Action, operation: Operation) -> Option<Action> {
    use Operation::*;
    let implied = match operation {
        Read | Write | Delete | Alter => Describe,
        AlterConfigs => DescribeConfigs,
        _ => return None,
    };
    let found =
        actions().find(|(other, operation)| other.kind == action.kind && *operation == implied);
    found.map(|(other, _)| other)
}

/// The key of the resource in the file.
fn key(kind: ResourceType) -> &'static str {
    match kind {
        ResourceType::Topic => "topic",
        ResourceType::Group => "group",
        ResourceType::TransactionalId => "transactionalId",
        _ => "cluster",
    }
}

fn describe(kind: ResourceType, pattern: &Pattern) -> String {
    match kind {
        ResourceType::Cluster => "the cluster".to_owned(),
        _ => format!("{} {:?}", key(kind), pattern.glob()),
    }
}

impl Translation {
    fn omit(&mut self, message: String) {
        self.omissions.insert(message);
    }

    /// Reports the statements that make the result unknown.
    fn evaluate(&mut self, policies: &Policies, action: Action, pattern: &Pattern) -> Truth {
        let verdict = policies.allow(action, pattern);
        let is_cause = |s: &&Statement| {
            verdict == Truth::Unknown && s.applies(action, pattern) == Truth::Unknown
        };
        for statement in policies.all().filter(is_cause) {
            let (origin, resource) = (&statement.origin, describe(action.kind, pattern));
            let effect = match statement.is_deny {
                true => format!("its Deny always applies to {resource}"),
                false => format!("its Allow is left out for {resource}"),
            };
            for obstacle in statement.obstacles(action.kind, pattern) {
                self.omit(format!(
                    "{origin}: ACLs cannot express {obstacle}, so {effect}"
                ));
            }
        }
        verdict
    }

    fn is_allowed(
        &mut self,
        policies: &Policies,
        action: Action,
        operation: Operation,
        pattern: &Pattern,
    ) -> bool {
        if self.evaluate(policies, action, pattern) != Truth::Yes {
            return false;
        }
        let lacking = required(action, operation)
            .filter(|other| policies.allow(*other, pattern) != Truth::Yes);
        let why = match lacking {
            Some(other) => format!(
                "it requires {}, which the policies do not always allow there",
                other.name
            ),
            None if (action.kind, operation) == (ResourceType::Cluster, Operation::Alter) => {
                "Alter on the cluster would let the user give itself any ACL".to_owned()
            }
            None => return true,
        };
        self.leave_out(action, pattern, &why);
        false
    }

    fn leave_out(&mut self, action: Action, pattern: &Pattern, why: &str) {
        let resource = describe(action.kind, pattern);
        self.omit(format!("{} on {resource} is left out: {why}", action.name));
    }

    /// Goes from wide patterns to narrow ones, and adds an ACL wherever the result changes.
    fn add(
        &mut self,
        policies: &Policies,
        action: Action,
        operation: Operation,
        patterns: BTreeSet<Pattern>,
    ) {
        // The ACLs that cover the current pattern, and whether each denies.
        let mut covering: Vec<(Pattern, bool)> = Vec::new();
        for pattern in patterns {
            covering.retain(|(wider, _)| wider.covers(&pattern));
            let is_allowed = self.is_allowed(policies, action, operation, &pattern);
            match (covering.last(), is_allowed) {
                (None, true) | (Some((_, false)), false) => {
                    let acl = (action.kind, pattern.clone(), !is_allowed);
                    self.acls.entry(acl).or_default().push(operation);
                    covering.push((pattern, !is_allowed));
                }
                (Some((wider, true)), true) => {
                    let why = format!("the deny ACL on {:?} cannot have exceptions", wider.glob());
                    self.leave_out(action, &pattern, &why);
                }
                _ => {}
            }
        }
    }

    /// A wildcard in a policy does not mean Ottla's own topics, or the topic ACLs that stand for connectors, subjects and
    /// secrets: MSK has none of them. Also reports what else the operator must check.
    pub fn close_own_resources(&mut self) {
        let allowed = self
            .acls
            .iter()
            .filter(|((kind, _, is_deny), _)| *kind == ResourceType::Topic && !is_deny);
        let allowed = Vec::from_iter(
            allowed.map(|((_, pattern, _), operations)| (pattern.clone(), operations.clone())),
        );
        for name in OWN_TOPICS
            .into_iter()
            .chain(["connector:*", "subject:*", "secret:*"])
        {
            let own = Pattern::around(name);
            let is_named = allowed.iter().any(|(pattern, _)| *pattern == own);
            if !is_named && allowed.iter().any(|(pattern, _)| pattern.covers(&own)) {
                self.omit(format!(
                    "a wildcard would include Ottla's own {name}, which is denied instead"
                ));
                self.acls
                    .insert((ResourceType::Topic, own, true), vec![Operation::All]);
            }
        }
        for (pattern, operations) in &allowed {
            if operations.contains(&Operation::AlterConfigs) && !pattern.text.is_empty() {
                let topics = describe(ResourceType::Topic, pattern);
                self.omit(format!(
                    "AlterConfigs on {topics} also allows changing the connectors with such names"
                ));
            }
        }
        if self.acls.is_empty() && self.omissions.is_empty() {
            self.omit("the user gets no ACLs, because the policies allow nothing on this cluster. Check --cluster-arn".into());
        }
    }

    /// The `acls` of a user in the file.
    pub fn entries(&self) -> Vec<Value> {
        let entries = self
            .acls
            .iter()
            .map(|((kind, pattern, is_deny), operations)| {
                let mut entry = match (kind, pattern.text.as_str()) {
                    (ResourceType::Cluster, _) => json!({key(*kind): true}),
                    (_, "") => json!({key(*kind): "*"}),
                    (_, name) if pattern.is_literal => json!({key(*kind): name}),
                    (_, prefix) => json!({key(*kind): prefix, "prefixed": true}),
                };
                if *is_deny {
                    entry["deny"] = true.into();
                }
                entry["operations"] = operations
                    .iter()
                    .map(|operation| operation.name())
                    .collect();
                entry
            });
        entries.collect()
    }
}
