//! Gives a backtest's converters the schemas of the console's registry. Its calls block.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ottla_admin::records::{fetch_reference, fetch_root};
use ottla_client::rest_client::RestClient;
use ottla_connect::converter::registry::references::resolve;
use ottla_connect::converter::registry::{Registered, SchemaId, SchemaSource};
use ottla_connect::error::ConnectError;
use tokio::runtime::Handle;

use crate::error::ApiError;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Binary data can look like a new schema id in every record.
const UNKNOWN_MAX: usize = 100;

pub struct Schemas {
    registry: RestClient,
    unknown: HashSet<SchemaId>,
    /// An unknown id makes a record bad. Any other error ends the run.
    failure: Arc<OnceLock<ApiError>>,
}

impl Schemas {
    pub fn new(registry: &RestClient, failure: Arc<OnceLock<ApiError>>) -> Schemas {
        Schemas {
            registry: registry.with_timeout(LOOKUP_TIMEOUT),
            unknown: HashSet::new(),
            failure,
        }
    }

    async fn fetch(&mut self, id: SchemaId, subject: &str) -> Result<Option<Registered>, ApiError> {
        if self.unknown.contains(&id) || matches!(id, SchemaId::Number(..0)) {
            return Ok(None);
        }
        if self.unknown.len() >= UNKNOWN_MAX {
            return Err(ApiError::invalid(format!(
                "the records name {UNKNOWN_MAX} unknown schemas. Check the converter"
            )));
        }
        match fetch_root(&self.registry, id, subject).await {
            Ok(root) => {
                let schema = resolve(root, |reference| fetch_reference(&self.registry, reference));
                schema.await.map(Some).map_err(ApiError::unavailable)
            }
            Err(error) if error.status == Some(404) => {
                self.unknown.insert(id);
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl SchemaSource for Schemas {
    fn schema(&mut self, id: SchemaId, subject: Option<&str>) -> Result<Registered, ConnectError> {
        match Handle::current().block_on(self.fetch(id, subject.unwrap_or_default())) {
            Ok(Some(schema)) => Ok(schema),
            Ok(None) => Err(ConnectError::data("The registry does not have this schema")),
            Err(error) => Err(ConnectError::data(
                &self.failure.get_or_init(|| error).message,
            )),
        }
    }

    /// A rule cannot see a schema's version.
    fn version(&mut self, _: &str, _: &Arc<Registered>) -> Result<Option<i32>, ConnectError> {
        Ok(None)
    }

    fn evicted(&mut self) {}
}
