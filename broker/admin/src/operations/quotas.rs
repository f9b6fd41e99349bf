//! Client quotas (KIP-546).

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use serde::Serialize;

use super::text;
use crate::{Cluster, Result, check, retry, topics};

/// Names by entity type: `user`, `client-id` or `ip`. `None` is the default of the type.
pub type Entity = BTreeMap<String, Option<String>>;

#[derive(Debug, Serialize)]
pub struct Quota {
    pub entity: Entity,
    pub values: BTreeMap<String, f64>,
}

/// Ordered by entity.
pub async fn list(cluster: &Cluster) -> Result<Vec<Quota>> {
    let request = DescribeClientQuotasRequest::default();
    let response = retry(|| cluster.call_any(0..=0, &request)).await?;
    check(
        "list the quotas",
        response.error_code,
        response.error_message,
    )?;
    let mut quotas = Vec::new();
    for entry in response.entries.into_iter().flatten() {
        let entity = entry.entity.into_iter().map(|part| {
            let name = part.entity_name.map(|name| name.to_string());
            (part.entity_type.to_string(), name)
        });
        let values = entry.values.iter().map(|v| (v.key.to_string(), v.value));
        quotas.push(Quota {
            entity: entity.collect(),
            values: values.collect(),
        });
    }
    quotas.sort_by(|a, b| a.entity.cmp(&b.entity));
    Ok(quotas)
}

/// Sets quotas, and removes those whose value is `None`.
pub async fn alter(
    cluster: &Cluster,
    entity: &Entity,
    changes: &BTreeMap<String, Option<f64>>,
) -> Result<()> {
    let parts = entity.iter().map(|(kind, name)| {
        EntityData::default()
            .with_entity_type(text(kind))
            .with_entity_name(name.as_deref().map(text))
    });
    let operations = changes.iter().map(|(key, value)| {
        OpData::default()
            .with_key(text(key))
            .with_value(value.unwrap_or_default())
            .with_remove(value.is_none())
    });
    let entry = EntryData::default()
        .with_entity(parts.collect())
        .with_ops(operations.collect());
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    retry(|| async {
        for entry in cluster.call_any(0..=0, &request).await?.entries {
            check("change the quotas", entry.error_code, entry.error_message)?;
        }
        Ok(())
    })
    .await?;
    topics::wait_until(|| async {
        let quotas = list(cluster).await?;
        let quota = quotas.iter().find(|quota| quota.entity == *entity);
        let shown = |key: &String| quota?.values.get(key).copied();
        Ok(changes.iter().all(|(key, value)| shown(key) == *value))
    })
    .await;
    Ok(())
}
