//! Selects ACLs from a listing.

use super::rule::{host, principal};
use super::{Acl, Operation, PatternType, Permission, ResourceType};

/// An ACL must match one value of each field that has any.
#[derive(Default, PartialEq)]
pub struct Filter {
    pub principals: Vec<String>,
    pub resources: Vec<(ResourceType, String)>,
    pub hosts: Vec<String>,
    pub operations: Vec<Operation>,
    pub pattern_type: Option<PatternType>,
    pub permission: Option<Permission>,
    /// Also selects the ACLs that cover a value with a wildcard, a prefix or the operation `ALL`.
    pub covering: bool,
}

impl Filter {
    pub fn matches(&self, acl: &Acl) -> bool {
        let covers = |wildcard: bool| self.covering && wildcard;
        let resource = |(kind, name): &(ResourceType, String)| {
            let wider = match acl.pattern_type {
                PatternType::Literal => acl.name == "*",
                PatternType::Prefixed => name.starts_with(&acl.name),
            };
            *kind == acl.resource_type && (*name == acl.name || covers(wider))
        };
        // Other tools can store a host that is not an address.
        let same_host =
            |text: &String| *text == acl.host || host(text).is_ok_and(|host| host == acl.host);
        any(&self.resources, resource)
            && (any(&self.principals, |text| principal(text) == acl.principal)
                || covers(acl.principal == "User:*"))
            && (any(&self.hosts, same_host) || covers(acl.host == "*"))
            && (any(&self.operations, |op| *op == acl.operation)
                || covers(acl.operation == Operation::All))
            && self
                .pattern_type
                .is_none_or(|wanted| wanted == acl.pattern_type)
            && self
                .permission
                .is_none_or(|wanted| wanted == acl.permission)
    }
}

fn any<T>(values: &[T], matches: impl Fn(&T) -> bool) -> bool {
    values.is_empty() || values.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Named;

    const STORED: [&str; 7] = [
        "User:alice topic orders literal * read allow",
        "User:alice topic orders prefixed * write allow",
        "User:alice group orders literal * read allow",
        "User:bob topic ord prefixed 10.0.0.7 all deny",
        "User:* topic * literal * read allow",
        "User:bob topic orders-eu literal 0:0:0:0:0:0:0:1 read allow",
        "User:Alice topic ord literal gateway read allow",
    ];

    fn named<T: Named>(word: &str) -> T {
        T::parse(word).unwrap()
    }

    fn acl(text: &str) -> Acl {
        let words = Vec::from_iter(text.split(' '));
        Acl {
            principal: words[0].into(),
            resource_type: named(words[1]),
            name: words[2].into(),
            pattern_type: named(words[3]),
            host: words[4].into(),
            operation: named(words[5]),
            permission: named(words[6]),
        }
    }

    /// The positions in [`STORED`] that these options select.
    fn selected(options: &str, covering: bool) -> Vec<usize> {
        let mut filter = Filter {
            covering,
            ..Filter::default()
        };
        for option in options.split(' ') {
            match option.split_once('=').unwrap() {
                ("principal", name) => filter.principals.push(name.into()),
                ("host", address) => filter.hosts.push(address.into()),
                ("operation", word) => filter.operations.push(named(word)),
                ("pattern", word) => filter.pattern_type = Some(named(word)),
                ("permission", word) => filter.permission = Some(named(word)),
                (kind, name) => filter.resources.push((named(kind), name.into())),
            }
        }
        let positions = 0..STORED.len();
        positions
            .filter(|at| filter.matches(&acl(STORED[*at])))
            .collect()
    }

    #[test]
    fn values_match_exactly_so_that_a_deletion_takes_no_wider_acl() {
        for (options, expected) in [
            ("principal=alice", vec![0, 1, 2]),
            ("principal=User:alice principal=bob", vec![0, 1, 2, 3, 5]),
            ("principal=*", vec![4]),
            ("topic=orders", vec![0, 1]),
            ("topic=*", vec![4]),
            ("group=orders", vec![2]),
            ("topic=orders pattern=prefixed", vec![1]),
            ("topic=orders principal=bob", vec![]),
            ("operation=read principal=bob", vec![5]),
            ("operation=all", vec![3]),
            ("permission=deny", vec![3]),
            ("host=*", vec![0, 1, 2, 4]),
            ("host=::1", vec![5]),
            ("host=gateway", vec![6]),
        ] {
            assert_eq!(selected(options, false), expected, "{options}");
        }
    }

    #[test]
    fn covering_adds_wildcards_prefixes_and_the_operation_all() {
        for (options, expected) in [
            ("topic=orders", vec![0, 1, 3, 4]),
            ("topic=orders-eu", vec![1, 3, 4, 5]),
            ("topic=or", vec![4]),
            ("group=orders", vec![2]),
            ("principal=bob", vec![3, 4, 5]),
            ("host=10.0.0.7", vec![0, 1, 2, 3, 4]),
            ("operation=write", vec![1, 3]),
        ] {
            assert_eq!(selected(options, true), expected, "{options}");
        }
    }
}
