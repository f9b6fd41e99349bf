//! Producer ids for idempotent producers (KIP-730): handed out from a block that the controller
//! allocated, so that no id is ever given twice, whatever crashes.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::Mutex;

use crate::controller_client::registration::Registration;
use crate::controller_client::{ControlError, Controllers};

pub struct ProducerIds {
    controllers: Arc<Controllers>,
    registration: Arc<Registration>,
    block: Mutex<Range<i64>>,
    lowest: AtomicI64,
}

impl ProducerIds {
    pub fn new(controllers: Arc<Controllers>, registration: Arc<Registration>) -> ProducerIds {
        ProducerIds {
            controllers,
            registration,
            block: Mutex::new(0..0),
            lowest: AtomicI64::new(0),
        }
    }

    /// Discards a block that was allocated before this id.
    pub(crate) fn skip_to(&self, id: i64) {
        self.lowest.fetch_max(id, Relaxed);
    }

    /// An unused id. A block that was allocated before the id `lowest` is discarded.
    pub async fn next(&self, lowest: i64) -> Result<i64, ControlError> {
        let mut block = self.block.lock().await;
        if block.is_empty() || block.start < lowest.max(self.lowest.load(Relaxed)) {
            let epoch = self.registration.epoch();
            let allocated = self.controllers.allocate_producer_ids(epoch).await?;
            *block = allocated.first..allocated.first + allocated.len;
        }
        Ok(block.next().expect("the controller's blocks are not empty"))
    }
}
