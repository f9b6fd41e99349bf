//! A broker for tests that loses, repeats, swaps, damages, delays or refuses batches on purpose: the
//! harness must say so. It decodes and encodes with kafka-protocol, so it also checks every
//! hand-written frame and parser of the client from the other side.

mod logs;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicResult, CreateTopicsResponse,
};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::fetch_response::{
    FetchResponse, FetchableTopicResponse, PartitionData,
};
use kafka_protocol::messages::init_producer_id_response::InitProducerIdResponse;
use kafka_protocol::messages::list_offsets_response::*;
use kafka_protocol::messages::metadata_response::*;
use kafka_protocol::messages::offset_fetch_response::*;
use kafka_protocol::messages::produce_response::*;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes, decode_request_header_from_buffer};
use ottla_security::tls::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;

use self::logs::Logs;
use crate::client::connection::read_frame;

/// What the stub does to the produce requests it should treat well: each to every 20th.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// Acknowledged, not stored.
    Drop,
    /// Stored twice.
    Duplicate,
    /// Stored after the batch that follows it.
    Swap,
    /// A bit of the payload flips.
    Damage,
    /// Stored without its last record, all else as it should be.
    Shorten,
    /// Stored in another partition.
    Misplace,
    /// Refused with NOT_LEADER_OR_FOLLOWER, and not stored.
    Refuse,
    /// Answered late: every request, by so many milliseconds.
    Delay(u64),
    /// Every batch is stored as if it were compressed.
    Compress,
    /// Every batch is refused with NOT_ENOUGH_REPLICAS.
    TooFewReplicas,
    /// The connection closes.
    Close,
    /// The broker ends, and after a while another one leads.
    Die,
    /// The same, and that one has nothing of what the partition had.
    Lose,
    /// From the 20th batch on another broker leads every other partition.
    Move,
    /// Refused with OUT_OF_ORDER_SEQUENCE_NUMBER, and the partition's log is gone.
    Forget,
}

const EVERY: u64 = 20;

pub struct Stub {
    fault: Fault,
    /// Of the broker that leads, and of the one that takes over.
    ports: [i32; 2],
    logs: Mutex<Logs>,
    /// For who wants to come in by TLS: user and password of SASL PLAIN.
    secure: Option<(Acceptor, &'static str)>,
}

impl Stub {
    /// Listens on loopback; returns the address.
    pub async fn start(fault: Fault) -> String {
        Stub::start_with(fault, None).await
    }

    async fn start_with(fault: Fault, secure: Option<(Acceptor, &'static str)>) -> String {
        let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let second = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = first.local_addr().unwrap();
        let port = |listener: &TcpListener| i32::from(listener.local_addr().unwrap().port());
        let stub = Arc::new(Stub {
            fault,
            ports: [port(&first), port(&second)],
            logs: Mutex::default(),
            secure,
        });
        tokio::spawn(stub.clone().listen(first, 1));
        tokio::spawn(stub.listen(second, 2));
        address.to_string()
    }

    async fn listen(self: Arc<Stub>, listener: TcpListener, node: i32) {
        while let Ok((stream, _)) = listener.accept().await {
            if self.has_ended(node) {
                return;
            }
            let stub = self.clone();
            tokio::spawn(async move {
                let Some((tls, login)) = &stub.secure else {
                    return stub.serve(stream, node).await;
                };
                // Who does not trust the certificate goes away here.
                if let Ok((mut stream, _)) = tls.accept(stream).await
                    && log_in(&mut stream, login).await.is_some()
                {
                    stub.serve(stream, node).await;
                }
            });
        }
    }

    fn has_ended(&self, node: i32) -> bool {
        node == 1 && self.logs.lock().unwrap().asked.is_some()
    }

    async fn serve(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin, node: i32) {
        let mut buffer = BytesMut::new();
        while let Ok(frame) = read_frame(&mut stream, &mut buffer, 64 << 20).await {
            if self.has_ended(node) {
                return;
            }
            let mut frame = frame.freeze();
            let header = decode_request_header_from_buffer(&mut frame).unwrap();
            let key = ApiKey::try_from(header.request_api_key).unwrap();
            let version = header.request_api_version;
            let mut out = BytesMut::new();
            out.put_i32(0);
            ResponseHeader::default()
                .with_correlation_id(header.correlation_id)
                .encode(&mut out, key.response_header_version(version))
                .unwrap();
            if key == ApiKey::Produce {
                tokio::time::sleep(self.delay()).await;
            }
            if !self.answer(node, key, version, &mut frame, &mut out) {
                return;
            }
            assert!(
                frame.is_empty(),
                "{key:?} has bytes that the crate does not know"
            );
            if key == ApiKey::Fetch {
                // Who asks for news all the time gets nothing else done.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let length = (out.len() - 4) as u32;
            out[..4].copy_from_slice(&length.to_be_bytes());
            if stream.write_all(&out).await.is_err() || stream.flush().await.is_err() {
                return;
            }
        }
    }

    fn delay(&self) -> Duration {
        Duration::from_millis(match self.fault {
            Fault::Delay(ms) => ms,
            _ => 0,
        })
    }

    /// Appends the answer's body; `false` to close the connection.
    fn answer(
        &self,
        node: i32,
        key: ApiKey,
        version: i16,
        body: &mut Bytes,
        out: &mut BytesMut,
    ) -> bool {
        match key {
            ApiKey::ApiVersions => {
                ApiVersionsRequest::decode(body, version).unwrap();
                api_versions().encode(out, version)
            }
            ApiKey::CreateTopics => {
                let request = CreateTopicsRequest::decode(body, version).unwrap();
                self.create(&request).encode(out, version)
            }
            ApiKey::CreatePartitions => {
                let request = CreatePartitionsRequest::decode(body, version).unwrap();
                self.grow(&request).encode(out, version)
            }
            ApiKey::DeleteTopics => {
                let request = DeleteTopicsRequest::decode(body, version).unwrap();
                self.delete(&request).encode(out, version)
            }
            ApiKey::Metadata => {
                let request = MetadataRequest::decode(body, version).unwrap();
                self.metadata(&request).encode(out, version)
            }
            ApiKey::ListOffsets => {
                let request = ListOffsetsRequest::decode(body, version).unwrap();
                self.offsets(&request, node).encode(out, version)
            }
            ApiKey::InitProducerId => {
                InitProducerIdRequest::decode(body, version).unwrap();
                let id = self.logs.lock().unwrap().next_producer_id();
                InitProducerIdResponse::default()
                    .with_producer_id(id.into())
                    .encode(out, version)
            }
            ApiKey::Produce => {
                let request = ProduceRequest::decode(body, version).unwrap();
                let Some(answer) = self.produce(&request, node) else {
                    return false;
                };
                answer.encode(out, version)
            }
            ApiKey::Fetch => {
                let request = FetchRequest::decode(body, version).unwrap();
                self.fetch(&request, node).encode(out, version)
            }
            ApiKey::FindCoordinator => {
                FindCoordinatorRequest::decode(body, version).unwrap();
                FindCoordinatorResponse::default()
                    .with_host(StrBytes::from_static_str("127.0.0.1"))
                    .with_port(self.ports[0])
                    .encode(out, version)
            }
            ApiKey::OffsetFetch => {
                let request = OffsetFetchRequest::decode(body, version).unwrap();
                self.committed(&request).encode(out, version)
            }
            other => panic!("the harness does not send {other:?}"),
        }
        .unwrap();
        true
    }

    /// Of a topic that exists, the harness's user may do everything but create it.
    fn create(&self, request: &CreateTopicsRequest) -> CreateTopicsResponse {
        let mut logs = self.logs.lock().unwrap();
        let topic = &request.topics[0];
        let (name, partitions) = (topic.name.to_string(), topic.num_partitions);
        let code = match logs.topics.contains_key(&name) {
            true => 29,
            false => logs.resize(name, partitions),
        };
        let result = CreatableTopicResult::default()
            .with_name(topic.name.clone())
            .with_error_code(code);
        CreateTopicsResponse::default().with_topics(vec![result])
    }

    fn grow(&self, request: &CreatePartitionsRequest) -> CreatePartitionsResponse {
        let topic = &request.topics[0];
        let mut logs = self.logs.lock().unwrap();
        let result = CreatePartitionsTopicResult::default()
            .with_name(topic.name.clone())
            .with_error_code(logs.resize(topic.name.to_string(), topic.count));
        CreatePartitionsResponse::default().with_results(vec![result])
    }

    fn delete(&self, request: &DeleteTopicsRequest) -> DeleteTopicsResponse {
        let name = &request.topic_names[0];
        let known = self.logs.lock().unwrap().topics.remove(name.as_str());
        let result = DeletableTopicResult::default()
            .with_name(Some(name.clone()))
            .with_error_code(if known.is_some() { 0 } else { 3 });
        DeleteTopicsResponse::default().with_responses(vec![result])
    }

    /// librdkafka asks for the brokers alone, without a topic, when one takes long to answer.
    fn metadata(&self, request: &MetadataRequest) -> MetadataResponse {
        let mut logs = self.logs.lock().unwrap();
        logs.asked = logs.asked.map(|times| times + 1);
        let asked = request.topics.iter().flatten();
        let topics = asked.map(|topic| topic_metadata(&logs, topic.name.clone().unwrap()));
        let brokers = self.ports.iter().zip(1..).map(|(port, id)| {
            MetadataResponseBroker::default()
                .with_node_id(BrokerId(id))
                .with_host(StrBytes::from_static_str("127.0.0.1"))
                .with_port(*port)
        });
        MetadataResponse::default()
            .with_brokers(brokers.collect())
            .with_topics(topics.collect())
    }

    fn offsets(&self, request: &ListOffsetsRequest, node: i32) -> ListOffsetsResponse {
        let logs = self.logs.lock().unwrap();
        let topic = &request.topics[0];
        let each = topic.partitions.iter().map(|asked| {
            let end = logs
                .next_offsets
                .get(&asked.partition_index)
                .copied()
                .unwrap_or(0);
            ListOffsetsPartitionResponse::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(logs.check_leader(asked.partition_index, node))
                .with_offset(if asked.timestamp == -1 { end } else { 0 })
        });
        let topic = ListOffsetsTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(each.collect());
        ListOffsetsResponse::default().with_topics(vec![topic])
    }

    /// A group that has taken in everything.
    fn committed(&self, request: &OffsetFetchRequest) -> OffsetFetchResponse {
        let logs = self.logs.lock().unwrap();
        let topic = &request.topics.as_ref().unwrap()[0];
        let each = topic.partition_indexes.iter().map(|partition| {
            let end = logs.next_offsets.get(partition).copied();
            OffsetFetchResponsePartition::default()
                .with_partition_index(*partition)
                .with_committed_offset(end.unwrap_or(-1))
        });
        let topic = OffsetFetchResponseTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(each.collect());
        OffsetFetchResponse::default().with_topics(vec![topic])
    }

    fn produce(&self, request: &ProduceRequest, node: i32) -> Option<ProduceResponse> {
        let mut logs = self.logs.lock().unwrap();
        let topic = &request.topic_data[0];
        let mut answers = Vec::new();
        for data in &topic.partition_data {
            let batch = data.records.clone().unwrap();
            assert_crc(&batch);
            let code = logs.produce(self.fault, node, data.index, batch)?;
            answers.push(
                PartitionProduceResponse::default()
                    .with_index(data.index)
                    .with_error_code(code),
            );
        }
        let topic = TopicProduceResponse::default()
            .with_name(topic.name.clone())
            .with_partition_responses(answers);
        Some(ProduceResponse::default().with_responses(vec![topic]))
    }

    /// A few batches of each partition at a time.
    fn fetch(&self, request: &FetchRequest, node: i32) -> FetchResponse {
        let logs = self.logs.lock().unwrap();
        let topic = &request.topics[0];
        let each = topic.partitions.iter().map(|asked| {
            let code = logs.check_leader(asked.partition, node);
            let batches = logs.partitions.get(&asked.partition);
            let batches = batches.filter(|_| code == 0);
            let wanted = batches.into_iter().flatten().filter(|batch| {
                i64::from_be_bytes(batch[..8].try_into().unwrap()) >= asked.fetch_offset
            });
            let records: Vec<&[u8]> = wanted.take(100).map(|batch| &batch[..]).collect();
            PartitionData::default()
                .with_partition_index(asked.partition)
                .with_error_code(code)
                .with_records(Some(records.concat().into()))
        });
        let topic = FetchableTopicResponse::default()
            .with_topic(topic.topic.clone())
            .with_partitions(each.collect());
        FetchResponse::default().with_responses(vec![topic])
    }
}

fn topic_metadata(logs: &Logs, name: TopicName) -> MetadataResponseTopic {
    let count = logs.topics.get(name.as_str()).copied();
    let partition = |index| {
        MetadataResponsePartition::default()
            .with_partition_index(index)
            .with_leader_id(BrokerId(logs.leader(index)))
            .with_replica_nodes(vec![BrokerId(logs.leader(index))])
    };
    MetadataResponseTopic::default()
        .with_error_code(if count.is_some() { 0 } else { 3 })
        .with_name(Some(name))
        .with_partitions((0..count.unwrap_or(0)).map(partition).collect())
}

/// SASL PLAIN, from the other side; nothing else is answered before.
async fn log_in(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), login: &str) -> Option<()> {
    let mut buffer = BytesMut::new();
    for wanted in [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate] {
        let frame = read_frame(stream, &mut buffer, 1 << 20).await.ok()?;
        let frame = &mut frame.freeze();
        let header = decode_request_header_from_buffer(frame).unwrap();
        assert_eq!(header.request_api_key, wanted as i16);
        let mut out = BytesMut::from(&[0; 4][..]);
        out.put_i32(header.correlation_id);
        let code = if wanted == ApiKey::SaslHandshake {
            let request = SaslHandshakeRequest::decode(frame, 1).unwrap();
            let code = if request.mechanism.as_str() == "PLAIN" {
                0
            } else {
                33
            };
            let offered = vec![StrBytes::from_static_str("PLAIN")];
            let answer = SaslHandshakeResponse::default().with_mechanisms(offered);
            answer.with_error_code(code).encode(&mut out, 1).unwrap();
            code
        } else {
            let request = SaslAuthenticateRequest::decode(frame, 1).unwrap();
            let code = if request.auth_bytes == login { 0 } else { 58 };
            let answer = SaslAuthenticateResponse::default().with_error_code(code);
            answer.encode(&mut out, 1).unwrap();
            code
        };
        let length = (out.len() - 4) as u32;
        out[..4].copy_from_slice(&length.to_be_bytes());
        stream.write_all(&out).await.ok()?;
        stream.flush().await.ok()?;
        if code != 0 {
            return None;
        }
    }
    Some(())
}

fn assert_crc(batch: &Bytes) {
    let stored = u32::from_be_bytes(batch[17..21].try_into().unwrap());
    assert_eq!(
        stored,
        crc32c::crc32c(&batch[21..]),
        "the harness sent a wrong CRC"
    );
}

fn api_versions() -> ApiVersionsResponse {
    let keys = (0..=22).map(|key| ApiVersion::default().with_api_key(key).with_max_version(12));
    ApiVersionsResponse::default().with_api_keys(keys.collect())
}

mod tests;
