//! ACLs indexed by resource type, principal, host and resource name.
//!
//! A check allocates nothing. It takes one hash lookup for each of these, and one for each distinct length among the
//! principal's own prefixes, so its cost does not depend on the number of ACLs.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use super::{Operation, Operations, ResourceType};
use crate::Principal;

/// The resource name and the host that match all others.
const WILDCARD: &str = "*";
const ALL_USERS: &str = "User:*";
/// The resource that Kafka checks first to decide whether a principal may access any resource of a type.
const ARBITRARY_NAME: &str = "hardcode";

/// One ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule<'a> {
    pub resource_type: ResourceType,
    pub name: &'a str,
    pub prefixed: bool,
    pub principal: &'a str,
    pub host: &'a str,
    pub operation: Operation,
    pub allow: bool,
}

pub struct Index {
    allow_if_no_acl: bool,
    /// By the code of the resource type.
    types: [OfType; ResourceType::User as usize + 1],
}

#[derive(Default)]
struct OfType {
    all_users: Hosts,
    principals: HashMap<Box<str>, Hosts>,
    /// The number of ACLs of each pattern, whatever their principal. Kept only for `allow_if_no_acl`.
    protected: Patterns<u32>,
}

#[derive(Default)]
struct Hosts {
    any: Patterns<Permissions>,
    addresses: HashMap<IpAddr, Patterns<Permissions>>,
}

/// The operations that ACLs name, as bits of [`Operations`].
#[derive(Clone, Copy, Default, PartialEq)]
struct Permissions {
    allow: u16,
    deny: u16,
}

/// A value for each resource pattern. Default values are not stored.
#[derive(Default)]
struct Patterns<T> {
    wildcard: T,
    literal: HashMap<Box<str>, T>,
    prefixed: HashMap<Box<str>, T>,
    /// The number of prefixes of each length.
    prefix_lengths: BTreeMap<usize, usize>,
}

impl Index {
    /// `allow_if_no_acl` opens the resources that no ACL matches to everyone.
    pub fn new(allow_if_no_acl: bool) -> Index {
        Index {
            allow_if_no_acl,
            types: Default::default(),
        }
    }

    /// The index must not contain the rule yet.
    pub fn insert(&mut self, rule: Rule) {
        self.set(rule, true);
    }

    /// The index must contain the rule.
    pub fn remove(&mut self, rule: Rule) {
        self.set(rule, false);
    }

    fn set(&mut self, rule: Rule, present: bool) {
        let of_type = &mut self.types[rule.resource_type as usize];
        if self.allow_if_no_acl {
            let count = |count: &mut u32| *count = if present { *count + 1 } else { *count - 1 };
            of_type.protected.update(rule, count);
        }
        if rule.principal == ALL_USERS {
            return of_type.all_users.set(rule, present);
        }
        let hosts = of_type.principals.entry(rule.principal.into()).or_default();
        hosts.set(rule, present);
        if hosts.any.is_empty() && hosts.addresses.is_empty() {
            of_type.principals.remove(rule.principal);
        }
    }

    /// What the principal may do to the resource from this address.
    pub fn granted(
        &self,
        principal: &Principal,
        address: IpAddr,
        resource_type: ResourceType,
        name: &str,
    ) -> Operations {
        let of_type = &self.types[resource_type as usize];
        let mut found = Permissions::default();
        for patterns in of_type.applying_to(principal, address) {
            for permissions in patterns.matching(name) {
                found.allow |= permissions.allow;
                found.deny |= permissions.deny;
            }
        }
        match found == Permissions::default() && self.is_open(resource_type, name) {
            true => Operations::EVERY,
            false => found.granted(),
        }
    }

    /// Whether the resource is open to everyone because no ACL matches it.
    pub fn is_open(&self, resource_type: ResourceType, name: &str) -> bool {
        let protected = &self.types[resource_type as usize].protected;
        self.allow_if_no_acl && protected.matching(name).all(|count| count == 0)
    }

    /// Whether the principal may apply the operation to some resource of the type (KIP-679). As in Kafka, implied
    /// operations do not count.
    pub fn grants_any(
        &self,
        principal: &Principal,
        address: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        let granted = self.granted(principal, address, resource_type, ARBITRARY_NAME);
        if granted.contains(operation) {
            return true;
        }
        let own = || self.types[resource_type as usize].applying_to(principal, address);
        let bits = Operations::of(&[operation, Operation::All]).0;
        let allows = |permissions: &Permissions| permissions.allow & bits != 0;
        let denies = |permissions: Permissions| permissions.deny & bits != 0;
        if own().any(|patterns| denies(patterns.wildcard)) {
            return false;
        }
        let name_is_denied = |name| own().any(|patterns| patterns.matching(name).any(denies));
        let prefix_is_denied = |name| own().any(|patterns| patterns.prefixes_of(name).any(denies));
        own().any(|patterns| {
            let (mut names, mut prefixes) = (patterns.literal.iter(), patterns.prefixed.iter());
            allows(&patterns.wildcard)
                || names.any(|(name, found)| allows(found) && !name_is_denied(name))
                || prefixes.any(|(prefix, found)| allows(found) && !prefix_is_denied(prefix))
        })
    }
}

impl OfType {
    fn applying_to<'a>(
        &'a self,
        principal: &Principal,
        address: IpAddr,
    ) -> impl Iterator<Item = &'a Patterns<Permissions>> + use<'a> {
        // A dual-stack socket reports an IPv4 client as `::ffff:a.b.c.d`.
        let address = address.to_canonical();
        let own = self.principals.get(principal.as_str());
        let hosts = own.into_iter().chain([&self.all_users]);
        hosts.flat_map(move |hosts| {
            hosts
                .addresses
                .get(&address)
                .into_iter()
                .chain([&hosts.any])
        })
    }
}

impl Hosts {
    fn set(&mut self, rule: Rule, present: bool) {
        let change = |permissions: &mut Permissions| {
            let bits = match rule.allow {
                true => &mut permissions.allow,
                false => &mut permissions.deny,
            };
            let bit = Operations::of(&[rule.operation]).0;
            *bits = if present { *bits | bit } else { *bits & !bit };
        };
        if rule.host == WILDCARD {
            self.any.update(rule, change);
        } else if let Some(address) = address_of(rule.host) {
            let patterns = self.addresses.entry(address).or_default();
            patterns.update(rule, change);
            if patterns.is_empty() {
                self.addresses.remove(&address);
            }
        }
    }
}

/// Kafka compares an ACL's host with the client's address as Java prints it. Any other spelling matches no client.
fn address_of(host: &str) -> Option<IpAddr> {
    let address = host.parse::<IpAddr>().ok()?.to_canonical();
    let printed = match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|s| format!("{s:x}")).join(":"),
    };
    (printed == host).then_some(address)
}

impl Permissions {
    /// An allowed operation can imply another one. A denied operation implies nothing.
    fn granted(self) -> Operations {
        use Operation::*;
        let has_any =
            |bits: u16, operations: &[Operation]| bits & Operations::of(operations).0 != 0;
        let expand = |bits| {
            if has_any(bits, &[All]) {
                u16::MAX
            } else {
                bits
            }
        };
        let mut allow = expand(self.allow);
        if has_any(allow, &[Read, Write, Delete, Alter]) {
            allow |= Operations::of(&[Describe]).0;
        }
        if has_any(allow, &[AlterConfigs]) {
            allow |= Operations::of(&[DescribeConfigs]).0;
        }
        Operations(allow & !expand(self.deny))
    }
}

impl<T: Copy + Default + PartialEq> Patterns<T> {
    fn is_empty(&self) -> bool {
        self.wildcard == T::default() && self.literal.is_empty() && self.prefixed.is_empty()
    }

    /// Changes the value of the rule's pattern.
    fn update(&mut self, rule: Rule, change: impl FnOnce(&mut T)) {
        let values = match rule.prefixed {
            true => &mut self.prefixed,
            false if rule.name == WILDCARD => return change(&mut self.wildcard),
            false => &mut self.literal,
        };
        let before = values.len();
        let value = values.entry(rule.name.into()).or_default();
        change(value);
        if *value == T::default() {
            values.remove(rule.name);
        }
        if rule.prefixed {
            let count = self.prefix_lengths.entry(rule.name.len()).or_default();
            *count = *count + values.len() - before;
            if *count == 0 {
                self.prefix_lengths.remove(&rule.name.len());
            }
        }
    }

    fn matching(&self, name: &str) -> impl Iterator<Item = T> {
        let exact = self.literal.get(name).copied().into_iter();
        exact.chain([self.wildcard]).chain(self.prefixes_of(name))
    }

    fn prefixes_of(&self, name: &str) -> impl Iterator<Item = T> {
        let lengths = self.prefix_lengths.keys();
        let lengths = lengths.take_while(|length| **length <= name.len());
        lengths.filter_map(|length| self.prefixed.get(name.get(..*length)?).copied())
    }
}

#[cfg(test)]
mod tests;
