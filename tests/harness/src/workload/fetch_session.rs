//! The client's side of an incremental fetch session (KIP-227) with one partition.

use kafka_protocol::error::ResponseError::{FetchSessionIdNotFound, InvalidFetchSessionEpoch};
use kafka_protocol::messages::fetch_request::FetchTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};

#[derive(Clone, Default)]
pub struct FetchSession {
    id: i32,
    /// Of the next request. 0 opens a new session.
    epoch: i32,
    /// What the broker remembers of the requests.
    sent: Vec<FetchTopic>,
    /// The last response for the partition, without its records.
    received: PartitionData,
}

impl FetchSession {
    /// Omits the partition if it is unchanged. Unless [`FetchSession::receive`] follows, the next request starts a new
    /// session.
    pub fn request(&mut self, mut request: FetchRequest) -> FetchRequest {
        (request.session_id, request.session_epoch) = (self.id, std::mem::take(&mut self.epoch));
        if request.session_epoch > 0 && request.topics == self.sent {
            request.topics.clear();
        } else {
            self.sent = request.topics.clone();
        }
        request
    }

    /// The partition as a full response would have it, so that the checker also judges what the broker omits. `None` if
    /// the session is gone.
    pub fn receive(&mut self, epoch: i32, response: FetchResponse) -> Option<PartitionData> {
        match response.error_code {
            0 => {}
            code if code == FetchSessionIdNotFound.code() => return None,
            code if code == InvalidFetchSessionEpoch.code() => return None,
            code => return Some(PartitionData::default().with_error_code(code)),
        }
        self.id = response.session_id;
        self.epoch = if self.id == 0 { 0 } else { epoch + 1 };
        let mut partitions = response.responses.into_iter().flat_map(|t| t.partitions);
        let data = partitions.next().unwrap_or_else(|| self.received.clone());
        self.received = data.clone().with_records(None);
        Some(data)
    }
}
