//! Works out which of a cluster's topics, groups and transactional ids a resource ARN names.

use ottla_admin::acls::ResourceType;

const WILDCARDS: [char; 2] = ['*', '?'];

/// A truth value. `Unknown` depends on the request, or differs between the names of a [`Pattern`].
/// `min` is "and", and `max` is "or".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Truth {
    No,
    Unknown,
    Yes,
}

impl From<bool> for Truth {
    fn from(value: bool) -> Truth {
        if value { Truth::Yes } else { Truth::No }
    }
}

impl std::ops::Not for Truth {
    type Output = Truth;

    fn not(self) -> Truth {
        match self {
            Truth::Unknown => Truth::Unknown,
            known => Truth::from(known == Truth::No),
        }
    }
}

/// The names that one ACL can cover. A prefix sorts before all that it covers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern {
    pub text: String,
    pub is_literal: bool,
}

impl Pattern {
    /// The narrowest one that covers all matches of `glob`.
    pub fn around(glob: &str) -> Pattern {
        let text = glob.split(WILDCARDS).next().unwrap_or_default();
        Pattern {
            text: text.to_owned(),
            is_literal: text == glob,
        }
    }

    pub fn covers(&self, other: &Pattern) -> bool {
        match self.is_literal {
            true => self == other,
            false => other.text.starts_with(&self.text),
        }
    }

    pub fn glob(&self) -> String {
        format!("{}{}", self.text, if self.is_literal { "" } else { "*" })
    }
}

/// A name with IAM's wildcards.
pub struct Glob {
    pub text: String,
    pub around: Pattern,
}

impl Glob {
    /// Whether it matches those names of `pattern` that no narrower pattern in use covers. [`Glob::around`] is in use.
    pub fn matches(&self, pattern: &Pattern) -> Truth {
        if !self.around.covers(pattern) {
            Truth::No
        } else if self.text[self.around.text.len()..]
            .chars()
            .all(|c| c == '*')
        {
            Truth::Yes
        } else if pattern.is_literal {
            matches(&self.text, &pattern.text).into()
        } else {
            Truth::Unknown
        }
    }
}

/// What can remain of `glob` after it has matched `start`.
fn remainders<'a>(glob: &'a str, start: &str) -> Vec<&'a str> {
    let with_empty_stars = |rests: Vec<&'a str>| {
        let mut all: Vec<&str> = Vec::new();
        for rest in rests {
            // Each list runs from the longest rest to the shortest, so a longer one is a duplicate.
            for rest in std::iter::successors(Some(rest), |rest| rest.strip_prefix('*')) {
                if all.last().is_some_and(|last| last.len() <= rest.len()) {
                    break;
                }
                all.push(rest);
            }
        }
        all
    };
    start
        .chars()
        .fold(with_empty_stars(vec![glob]), |rests, c| {
            let advanced = rests
                .into_iter()
                .filter_map(|rest| match rest.starts_with('*') {
                    true => Some(rest),
                    false => rest.strip_prefix([c, '?']),
                });
            with_empty_stars(advanced.collect())
        })
}

pub fn matches(glob: &str, text: &str) -> bool {
    remainders(glob, text).contains(&"")
}

pub struct ClusterArn {
    /// From `arn` to the account.
    fields: Vec<String>,
    name: String,
    pub uuid: String,
}

impl ClusterArn {
    pub fn parse(text: &str) -> Result<ClusterArn, String> {
        let fields = Vec::from_iter(text.trim().split(':'));
        if let ["arn", _, "kafka", _, _, resource] = fields[..]
            && let ["cluster", name, uuid] = Vec::from_iter(resource.split('/'))[..]
            && !(fields.contains(&"")
                || name.is_empty()
                || uuid.is_empty()
                || text.contains(WILDCARDS))
        {
            return Ok(ClusterArn {
                fields: fields[..5].iter().map(|field| field.to_string()).collect(),
                name: name.to_owned(),
                uuid: uuid.to_owned(),
            });
        }
        Err(format!(
            "--cluster-arn: {text:?} is not of the form arn:aws:kafka:REGION:ACCOUNT:cluster/NAME/UUID"
        ))
    }

    /// The names of this cluster's resources that `arn` matches. The cluster's own name is its UUID.
    ///
    /// A wildcard in place of the UUID can extend into a name with slashes: `group/shop/*/a` also matches the group
    /// `b/a`. Such matches are omitted if `may_omit`.
    pub fn names(
        &self,
        arn: &str,
        kind: ResourceType,
        may_omit: bool,
    ) -> Result<Vec<Glob>, String> {
        let mut fields = Vec::from_iter(arn.splitn(6, ':'));
        if fields.last() == Some(&"*") {
            fields.resize(6, "*");
        }
        let ["arn" | "*", _, _, _, _, resource] = fields[..] else {
            return Err(format!(
                "the resource {arn:?} is not \"*\" or an ARN with six fields"
            ));
        };
        if !fields
            .iter()
            .zip(&self.fields)
            .all(|(glob, own)| matches(glob, own))
        {
            return Ok(Vec::new());
        }
        let ClusterArn { name, uuid, .. } = self;
        let start = match kind {
            ResourceType::Topic => format!("topic/{name}/{uuid}/"),
            ResourceType::Group => format!("group/{name}/{uuid}/"),
            ResourceType::TransactionalId => format!("transactional-id/{name}/{uuid}/"),
            _ => format!("cluster/{name}/"),
        };
        // This also keeps out `secret:` and the other tags, for which a topic ACL means something else.
        let is_in_topic = |c: char| c.is_ascii_alphanumeric() || "._-*?".contains(c);
        let is_wanted = |rest: &&str| match kind {
            _ if rest.is_empty() => false,
            ResourceType::Topic => rest.chars().all(is_in_topic),
            _ => {
                let slashes_before = resource[..resource.len() - rest.len()].matches('/').count();
                !(may_omit
                    && rest.starts_with(['*', '/'])
                    && rest.contains('/')
                    && slashes_before < 3)
            }
        };
        let rests = remainders(resource, &start).into_iter().filter(is_wanted);
        let globs = rests.map(|rest| Glob {
            text: rest.to_owned(),
            around: Pattern::around(rest),
        });
        Ok(globs.collect())
    }
}
