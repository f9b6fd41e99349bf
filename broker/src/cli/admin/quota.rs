//! `ottla quota`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use ottla_admin::operations::quotas::{self, Entity, Quota};
use ottla_admin::{Error, Result};
use serde_json::json;

use super::Context;
use super::change::KeyChanges;
use super::output::{self, Table};

pub const KEYS: [&str; 5] = [
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
    "connection_creation_rate",
];

#[derive(Subcommand)]
pub enum Command {
    /// List the quotas that are set.
    List,
    /// Set or remove quotas, such as producer_byte_rate, consumer_byte_rate and connection_creation_rate.
    Alter {
        #[command(flatten)]
        clients: Clients,
        #[command(flatten)]
        changes: KeyChanges,
    },
}

#[derive(Args)]
#[group(required = true, multiple = true)]
pub struct Clients {
    /// The quotas of this user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The quotas of each user that has none of its own.
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// The quotas of this client id.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The quotas of each client id that has none of its own.
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
    /// The connection rate of this address.
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// The connection rate of each address that has none of its own.
    #[arg(long, conflicts_with = "ip")]
    default_ip: bool,
}

impl Clients {
    fn entity(self) -> Entity {
        entity([
            (self.user, self.default_user),
            (self.client_id, self.default_client_id),
            (self.ip, self.default_ip),
        ])
    }
}

/// Of a user, a client id and an address, each with its name or whether it is the default.
pub fn entity(parts: [(Option<String>, bool); 3]) -> Entity {
    let parts = ["user", "client-id", "ip"].into_iter().zip(parts);
    parts
        .filter(|(_, (name, is_default))| name.is_some() || *is_default)
        .map(|(kind, (name, _))| (kind.to_owned(), name))
        .collect()
}

pub async fn run(command: Command, context: &Context) -> Result<()> {
    match command {
        Command::List => {
            let quotas = quotas::list(&context.cluster).await?;
            context.show(&json!({ "quotas": quotas }), || list_text(&quotas))
        }
        Command::Alter { clients, changes } => {
            let entity = clients.entity();
            quotas::alter(&context.cluster, &entity, &values(changes)?).await?;
            context.show(&json!({ "altered": entity }), || {
                "Altered the quotas.".to_owned()
            })
        }
    }
}

fn values(changes: KeyChanges) -> Result<BTreeMap<String, Option<f64>>> {
    let (set, unset) = changes.parts()?;
    let mut values = BTreeMap::from_iter(unset.into_iter().map(|key| (key, None)));
    for (key, text) in set {
        let number = text
            .parse()
            .ok()
            .filter(|n: &f64| n.is_finite() && *n > 0.0);
        let invalid = || {
            Error::invalid(format!(
                "{key} must be a positive number without a unit, not {text:?}"
            ))
        };
        values.insert(key.clone(), Some(number.ok_or_else(invalid)?));
    }
    match values.keys().find(|key| !KEYS.contains(&key.as_str())) {
        Some(key) => Err(Error::invalid(format!(
            "{key} is not a quota. Use one of {}",
            KEYS.join(", ")
        ))),
        None => Ok(values),
    }
}

fn list_text(quotas: &[Quota]) -> String {
    let mut table = Table::new(["user", "client-id", "ip", "quota", "value"]);
    for Quota { entity, values } in quotas {
        let name = |kind: &str| {
            output::optional(
                entity
                    .get(kind)
                    .map(|name| name.as_deref().unwrap_or("<default>")),
            )
        };
        for (key, value) in values {
            table.row([&name("user"), &name("client-id"), &name("ip"), key, value]);
        }
    }
    table.to_string()
}
