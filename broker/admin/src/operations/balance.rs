//! Reads the balancer's plan from the active controller.

use bytes::Bytes;
use kafka_protocol::messages::ListPartitionReassignmentsRequest;
use ottla_base::balance::PLAN_TAG;
pub use ottla_base::balance::{Action, Plan};

use super::BROKER_TIMEOUT_MS;
use crate::{Cluster, Error, Result, check, retry};

pub async fn plan(cluster: &Cluster) -> Result<Plan> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_topics(Some(Vec::new()))
        .with_timeout_ms(BROKER_TIMEOUT_MS)
        .with_unknown_tagged_field(PLAN_TAG, Bytes::new());
    let response = retry(|| async {
        let response = cluster.call_controller(0..=0, &request).await?;
        let message = response.error_message.clone();
        check("read the balancer's plan", response.error_code, message)?;
        Ok(response)
    })
    .await?;
    let json = response.unknown_tagged_fields.get(&PLAN_TAG);
    let plan = json.and_then(|json| serde_json::from_slice(json).ok());
    plan.ok_or_else(|| {
        Error::invalid(
            "the controller has no plan to show: it is not Ottla, or runs an earlier release",
        )
    })
}
