//! The configured quotas, and their precedence.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Bytes per second.
    Produce,
    /// Bytes per second.
    Fetch,
    /// Percent of one thread's time.
    Request,
    /// Partitions created or deleted per second.
    Mutation,
    /// New connections per second.
    Connection,
}

impl Kind {
    pub const ALL: [Kind; 5] = [
        Kind::Produce,
        Kind::Fetch,
        Kind::Request,
        Kind::Mutation,
        Kind::Connection,
    ];

    /// The key that `kafka-configs` sets.
    pub fn key(self) -> &'static str {
        match self {
            Kind::Produce => "producer_byte_rate",
            Kind::Fetch => "consumer_byte_rate",
            Kind::Request => "request_percentage",
            Kind::Mutation => "controller_mutation_rate",
            Kind::Connection => "connection_creation_rate",
        }
    }
}

/// The user or client id part of a quota's entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name<'a> {
    Exact(&'a str),
    /// Each name has the whole quota for itself.
    Default,
    /// All names share the quota.
    Absent,
}

/// The quota that applies to a client.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quota {
    pub rate: f64,
    /// Equal for the clients that share the quota. A keyed hash, so that a long client id takes no memory.
    pub(super) bucket: u64,
}

/// Values by [`Name`].
#[derive(Default)]
struct ByName<T> {
    exact: HashMap<Box<str>, T>,
    default: T,
    absent: T,
}

impl<T: Default> ByName<T> {
    fn entry(&mut self, name: Name<'_>) -> &mut T {
        match name {
            Name::Exact(name) => self.exact.entry(name.into()).or_default(),
            Name::Default => &mut self.default,
            Name::Absent => &mut self.absent,
        }
    }

    /// The values that apply to `name`, most specific first, each with the name that its bucket is specific to.
    /// As in Kafka, an empty name counts as no name.
    fn matches<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a T, Option<&'a str>)> {
        let exact = self.exact.get(name).map(|value| (value, Some(name)));
        let named = exact.into_iter().chain([(&self.default, Some(name))]);
        named
            .filter(move |_| !name.is_empty())
            .chain([(&self.absent, None)])
    }
}

type ByKind = [Option<f64>; Kind::ALL.len()];

#[derive(Default)]
pub struct Rates {
    /// By user, then by client id.
    clients: ByName<ByName<ByKind>>,
    /// `None` is the default.
    addresses: HashMap<Option<IpAddr>, f64>,
    hasher: RandomState,
}

impl Rates {
    /// Removes all rates. Rates that are set afterwards continue to use the same buckets.
    pub fn clear(&mut self) {
        self.clients = ByName::default();
        self.addresses.clear();
    }

    pub fn set(&mut self, user: Name<'_>, client_id: Name<'_>, kind: Kind, rate: f64) {
        self.clients.entry(user).entry(client_id)[kind as usize] = Some(rate);
    }

    /// Sets the connection rate of an address, or the default.
    pub fn set_address(&mut self, address: Option<IpAddr>, rate: f64) {
        let address = address.map(|address| address.to_canonical());
        self.addresses.insert(address, rate);
    }

    /// The first of Kafka's eight levels that sets this kind of quota.
    pub fn of_client(&self, kind: Kind, user: &str, client_id: &str) -> Option<Quota> {
        self.clients.matches(user).find_map(|(clients, user)| {
            clients.matches(client_id).find_map(|(rates, client_id)| {
                Some(self.quota(rates[kind as usize]?, (kind, user, client_id)))
            })
        })
    }

    pub fn of_address(&self, address: IpAddr) -> Option<Quota> {
        let address = address.to_canonical();
        let own = self.addresses.get(&Some(address));
        let rate = own.or_else(|| self.addresses.get(&None))?;
        Some(self.quota(*rate, (Kind::Connection, address)))
    }

    fn quota(&self, rate: f64, sharers: impl Hash) -> Quota {
        let bucket = self.hasher.hash_one(sharers);
        Quota { rate, bucket }
    }
}
