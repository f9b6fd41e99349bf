//! ACL matching with the semantics of Kafka's `StandardAuthorizer`.

mod index;
#[doc(hidden)]
pub mod owner;
#[doc(hidden)]
pub mod rights;
mod settings;

pub use index::{Index, Rule};
pub use settings::Settings;

/// The name of the only resource of type [`ResourceType::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// An enum whose discriminants and names are Kafka's.
macro_rules! kafka_enum {
    ($(#[$doc:meta])* $type:ident { $($variant:ident = $code:literal $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $type {
            $($variant = $code,)*
        }

        impl $type {
            /// `None` for UNKNOWN, ANY and codes that Kafka does not define.
            pub fn from_code(code: i8) -> Option<$type> {
                match code {
                    $($code => Some($type::$variant),)*
                    _ => None,
                }
            }

            /// The name that Kafka's tools print.
            pub fn name(self) -> &'static str {
                match self {
                    $($type::$variant => $name,)*
                }
            }
        }
    };
}

kafka_enum! {
    /// What a request does to a resource. `All` occurs only in ACLs.
    Operation {
        All = 2 "ALL",
        Read = 3 "READ",
        Write = 4 "WRITE",
        Create = 5 "CREATE",
        Delete = 6 "DELETE",
        Alter = 7 "ALTER",
        Describe = 8 "DESCRIBE",
        ClusterAction = 9 "CLUSTER_ACTION",
        DescribeConfigs = 10 "DESCRIBE_CONFIGS",
        AlterConfigs = 11 "ALTER_CONFIGS",
        IdempotentWrite = 12 "IDEMPOTENT_WRITE",
        CreateTokens = 13 "CREATE_TOKENS",
        DescribeTokens = 14 "DESCRIBE_TOKENS",
        TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
    }
}

kafka_enum! {
    /// The kinds of resources that ACLs protect.
    ResourceType {
        Topic = 2 "TOPIC",
        Group = 3 "GROUP",
        Cluster = 4 "CLUSTER",
        TransactionalId = 5 "TRANSACTIONAL_ID",
        DelegationToken = 6 "DELEGATION_TOKEN",
        User = 7 "USER",
    }
}

impl ResourceType {
    /// The operations that apply to this type. Responses list only these as authorized operations.
    pub fn operations(self) -> Operations {
        use Operation::*;
        Operations::of(match self {
            ResourceType::Topic => &[
                Read,
                Write,
                Create,
                Delete,
                Alter,
                Describe,
                DescribeConfigs,
                AlterConfigs,
            ],
            ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            ResourceType::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            ResourceType::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            ResourceType::DelegationToken => &[Describe],
            ResourceType::User => &[CreateTokens, DescribeTokens],
        })
    }
}

/// A set of operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations(u16);

impl Operations {
    pub const NONE: Operations = Operations(0);
    pub const EVERY: Operations = Operations(u16::MAX);

    fn of(operations: &[Operation]) -> Operations {
        Operations(operations.iter().fold(0, |bits, op| bits | 1 << *op as u16))
    }

    pub fn union(self, other: Operations) -> Operations {
        Operations(self.0 | other.0)
    }

    pub fn intersection(self, other: Operations) -> Operations {
        Operations(self.0 & other.0)
    }

    pub fn contains(self, operation: Operation) -> bool {
        self.0 & 1 << operation as u16 != 0
    }

    /// The operations that apply to the type, as the bit field of Kafka's responses.
    pub fn bit_field(self, resource_type: ResourceType) -> i32 {
        i32::from(self.0 & resource_type.operations().0)
    }
}
