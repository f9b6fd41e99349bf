//! The requests against two scripted brokers on the loopback interface.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, BrokerId, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteGroupsResponse, DeleteRecordsRequest, DeleteRecordsResponse,
    DescribeConfigsResponse, FindCoordinatorResponse, MetadataResponse, RequestHeader,
    ResponseHeader, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, decode_request_header_from_buffer,
};
use ottla_connect::config::Props;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;

use super::{AdminError, Brokers, NewTopic, text};
use crate::clients::client::KafkaConfig;
use crate::clients::kafka::{Role, client_config};

const WAIT: Duration = Duration::from_secs(60);
const NEW: NewTopic<'static> = NewTopic {
    name: "t",
    partitions: 3,
    replication_factor: -1,
    configs: &[("cleanup.policy", "compact")],
};
/// Also the coordinator. Clients connect to broker 0 first.
const CONTROLLER: usize = 1;

/// What the brokers know of one topic, and how they respond.
#[derive(Default)]
struct Cluster {
    addresses: Vec<SocketAddr>,
    /// 0 if the topic does not exist. Partition `n` is led by broker `n`, which may not exist.
    partitions: i32,
    /// So many more metadata responses omit the topic.
    lag: u32,
    /// The ACLs deny Describe.
    is_hidden: bool,
    /// The brokers that refuse the login.
    refusing: Vec<usize>,
    /// The results of the next administrative requests. Later ones succeed.
    errors: VecDeque<Code>,
    /// The broker that got each administrative request.
    asked: Vec<usize>,
    created: Vec<CreatableTopic>,
    /// The broker, the partition and the offset.
    deleted: Vec<(usize, i32, i64)>,
}

fn reply<R: Encodable + HeaderVersion>(request: &RequestHeader, response: R) -> Vec<u8> {
    let (version, mut bytes) = (request.request_api_version, Vec::new());
    let header = ResponseHeader::default().with_correlation_id(request.correlation_id);
    header
        .encode(&mut bytes, R::header_version(version))
        .unwrap();
    response.encode(&mut bytes, version).unwrap();
    bytes
}

impl Cluster {
    fn next_code(&mut self, broker: usize) -> i16 {
        self.asked.push(broker);
        self.errors.pop_front().map_or(0, |error| error.code())
    }

    fn metadata(&mut self) -> MetadataResponse {
        let mut response =
            MetadataResponse::default().with_controller_id(BrokerId(CONTROLLER as i32));
        for (id, address) in self.addresses.iter().enumerate() {
            let broker = MetadataResponseBroker::default()
                .with_node_id(BrokerId(id as i32))
                .with_host(text("127.0.0.1"))
                .with_port(address.port().into());
            response.brokers.push(broker);
        }
        let mut topic = MetadataResponseTopic::default();
        if self.is_hidden {
            topic.error_code = Code::TopicAuthorizationFailed.code();
        } else if self.partitions == 0 || self.lag > 0 {
            topic.error_code = Code::UnknownTopicOrPartition.code();
        } else {
            for index in 0..self.partitions {
                let partition = MetadataResponsePartition::default().with_partition_index(index);
                let partition = partition.with_leader_id(BrokerId(index));
                topic.partitions.push(partition);
            }
        }
        self.lag = self.lag.saturating_sub(1);
        response.with_topics(vec![topic])
    }

    fn create(&mut self, broker: usize, topic: CreatableTopic) -> CreatableTopicResult {
        let mut code = self.next_code(broker);
        if code == 0 && self.partitions > 0 {
            code = Code::TopicAlreadyExists.code();
        } else if code == 0 {
            self.partitions = topic.num_partitions;
            self.created.push(topic);
        }
        let result = CreatableTopicResult::default().with_error_code(code);
        result.with_error_message(Some(text("why")))
    }

    fn respond(&mut self, broker: usize, mut body: Bytes) -> Vec<u8> {
        let header = &decode_request_header_from_buffer(&mut body).unwrap();
        let version = header.request_api_version;
        match ApiKey::try_from(header.request_api_key).unwrap() {
            ApiKey::ApiVersions => {
                let api = |key| ApiVersion::default().with_api_key(key).with_max_version(20);
                let all = (0..50).map(api).collect();
                reply(header, ApiVersionsResponse::default().with_api_keys(all))
            }
            ApiKey::SaslHandshake => reply(header, SaslHandshakeResponse::default()),
            ApiKey::SaslAuthenticate => {
                let mut response = SaslAuthenticateResponse::default();
                if self.refusing.contains(&broker) {
                    response.error_code = Code::SaslAuthenticationFailed.code();
                }
                reply(header, response)
            }
            ApiKey::Metadata => reply(header, self.metadata()),
            ApiKey::FindCoordinator => {
                let response = FindCoordinatorResponse::default()
                    .with_host(text("127.0.0.1"))
                    .with_port(self.addresses[CONTROLLER].port().into());
                reply(header, response)
            }
            ApiKey::CreateTopics => {
                let mut request = CreateTopicsRequest::decode(&mut body, version).unwrap();
                let results = vec![self.create(broker, request.topics.remove(0))];
                reply(header, CreateTopicsResponse::default().with_topics(results))
            }
            ApiKey::DescribeConfigs => {
                let entry = |name: &str, value: Option<&str>| {
                    let entry = DescribeConfigsResourceResult::default().with_name(text(name));
                    entry.with_value(value.map(text))
                };
                let entries = vec![entry("retention.ms", Some("5")), entry("unset", None)];
                let result = DescribeConfigsResult::default()
                    .with_error_code(self.next_code(broker))
                    .with_error_message(None)
                    .with_configs(entries);
                let response = DescribeConfigsResponse::default();
                reply(header, response.with_results(vec![result]))
            }
            ApiKey::CreatePartitions => {
                let code = self.next_code(broker);
                let result = CreatePartitionsTopicResult::default().with_error_code(code);
                let response = CreatePartitionsResponse::default();
                reply(header, response.with_results(vec![result]))
            }
            ApiKey::DeleteRecords => {
                let request = DeleteRecordsRequest::decode(&mut body, version).unwrap();
                let partitions = request.topics[0].partitions.iter();
                let deleted = partitions.map(|p| (broker, p.partition_index, p.offset));
                self.deleted.extend(deleted);
                let code = self.next_code(broker);
                let result = DeleteRecordsPartitionResult::default().with_error_code(code);
                let topic = DeleteRecordsTopicResult::default().with_partitions(vec![result]);
                let response = DeleteRecordsResponse::default();
                reply(header, response.with_topics(vec![topic]))
            }
            ApiKey::DeleteGroups => {
                let code = self.next_code(broker);
                let result = DeletableGroupResult::default().with_error_code(code);
                let response = DeleteGroupsResponse::default();
                reply(header, response.with_results(vec![result]))
            }
            other => panic!("an unexpected {other:?} request"),
        }
    }
}

type Shared = Arc<Mutex<Cluster>>;

async fn serve(mut stream: TcpStream, broker: usize, cluster: Shared) -> std::io::Result<()> {
    loop {
        let mut request = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut request).await?;
        let response = cluster.lock().unwrap().respond(broker, request.into());
        let length = (response.len() as u32).to_be_bytes().to_vec();
        stream.write_all(&[length, response].concat()).await?;
    }
}

/// A client that logs in with a password.
fn client(servers: &[SocketAddr]) -> Brokers {
    let servers = Vec::from_iter(servers.iter().map(SocketAddr::to_string)).join(",");
    let keys = [
        ("bootstrap.servers", servers.as_str()),
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.username", "ann"),
        ("sasl.password", "a-password"),
    ];
    let keys = Props::from_iter(keys.map(|(k, v)| (k.to_owned(), v.to_owned())));
    let config = client_config(Role::Admin, &keys).unwrap();
    Brokers::admin(&config, Handle::current()).unwrap()
}

/// Starts the brokers, with these results of their next administrative requests.
async fn start(mut cluster: Cluster, errors: &[Code]) -> (Brokers, Shared) {
    cluster.errors.extend(errors);
    let cluster = Arc::new(Mutex::new(cluster));
    for broker in 0..2 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, cluster) = (listener.local_addr().unwrap(), cluster.clone());
        cluster.lock().unwrap().addresses.push(address);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, broker, cluster.clone()));
            }
        });
    }
    let addresses = cluster.lock().unwrap().addresses.clone();
    (client(&addresses), cluster)
}

fn with(partitions: i32, lag: u32, is_hidden: bool) -> Cluster {
    Cluster {
        partitions,
        lag,
        is_hidden,
        ..Cluster::default()
    }
}

#[tokio::test]
async fn a_missing_topic_is_created_at_the_controller() {
    let (admin, cluster) = start(Cluster::default(), &[]).await;
    assert_eq!(admin.ensure_topic(&NEW, WAIT).await, Ok(Some(3)));
    let cluster = cluster.lock().unwrap();
    assert_eq!(cluster.asked, [CONTROLLER]);
    let (topic, config) = (&cluster.created[0], &cluster.created[0].configs[0]);
    assert_eq!((topic.name.as_str(), topic.replication_factor), ("t", -1));
    assert_eq!(config.name.as_str(), "cleanup.policy");
    assert_eq!(config.value.as_deref(), Some("compact"));
}

#[tokio::test]
async fn ensuring_a_topic_follows_the_acls_and_outlasts_races() {
    const DENIAL: &[Code] = &[Code::TopicAuthorizationFailed];
    const PASSING: &[Code] = &[Code::NotController, Code::RequestTimedOut];
    const INVALID: &[Code] = &[Code::InvalidReplicationFactor];
    const NONE: &[Code] = &[];
    let denied = || Err(AdminError::Denied("TopicAuthorizationFailed: why".into()));
    let invalid = Err(AdminError::Rejected("InvalidReplicationFactor: why".into()));
    for (case, cluster, errors, expected, creations) in [
        ("exists", with(2, 0, false), DENIAL, Ok(Some(2)), 0),
        ("no Create", with(0, 0, false), DENIAL, denied(), 1),
        ("no ACL", with(2, 0, true), DENIAL, denied(), 1),
        ("only Create", with(0, 0, true), NONE, Ok(None), 1),
        ("only Create, exists", with(2, 0, true), NONE, Ok(None), 1),
        ("race", with(2, 1, false), NONE, Ok(Some(2)), 1),
        ("race, no Create", with(2, 1, false), DENIAL, Ok(Some(2)), 1),
        ("lag", with(0, 3, false), NONE, Ok(Some(3)), 2),
        ("election", with(0, 0, false), PASSING, Ok(Some(3)), 3),
        ("invalid", with(0, 0, false), INVALID, invalid, 1),
    ] {
        let (admin, cluster) = start(cluster, errors).await;
        assert_eq!(admin.ensure_topic(&NEW, WAIT).await, expected, "{case}");
        assert_eq!(cluster.lock().unwrap().asked.len(), creations, "{case}");
    }
}

#[tokio::test]
async fn a_login_fails_only_if_every_server_refuses_it() {
    for refusing in [vec![0], vec![0, 1]] {
        let is_refused = refusing.len() == 2;
        let cluster = Cluster {
            refusing,
            ..Cluster::default()
        };
        let (admin, _) = start(cluster, &[]).await;
        match admin.ensure_topic(&NEW, WAIT).await {
            Err(AdminError::Login(why)) => assert!(is_refused && why.contains("ann"), "{why}"),
            ensured => assert_eq!((is_refused, ensured), (false, Ok(Some(3)))),
        }
    }
}

#[tokio::test]
async fn a_server_that_does_not_respond_is_passed_over() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hung = listener.local_addr().unwrap();
    let (alone, wait) = (client(&[hung]), Duration::from_millis(20));
    let expected = AdminError::Unavailable("no broker responded within 20ms".into());
    assert_eq!(alone.ensure_topic(&NEW, wait).await, Err(expected));

    let (_, cluster) = start(with(2, 0, false), &[]).await;
    let working = cluster.lock().unwrap().addresses[0];
    let admin = client(&[hung, working]);
    assert_eq!(admin.ensure_topic(&NEW, WAIT).await, Ok(Some(2)));
}

#[tokio::test]
async fn a_configuration_comes_with_its_error() {
    let errors = [
        Code::TopicAuthorizationFailed,
        Code::UnknownTopicOrPartition,
        Code::RequestTimedOut,
    ];
    let (admin, _) = start(Cluster::default(), &errors).await;
    for expected in [
        Err(AdminError::Denied("TopicAuthorizationFailed".into())),
        Err(AdminError::Missing),
        Ok(BTreeMap::from([(
            "retention.ms".to_owned(),
            "5".to_owned(),
        )])),
    ] {
        assert_eq!(admin.topic_configs("t", WAIT).await, expected);
    }
}

#[tokio::test]
async fn partitions_that_another_client_has_added_are_no_error() {
    let errors = [Code::InvalidPartitions, Code::TopicAuthorizationFailed];
    let (admin, cluster) = start(with(2, 0, false), &errors).await;
    assert_eq!(admin.add_partitions("t", 4, WAIT).await, Ok(()));
    let denied = admin.add_partitions("t", 4, WAIT).await;
    assert!(matches!(denied, Err(AdminError::Denied(_))), "{denied:?}");
    assert_eq!(cluster.lock().unwrap().asked, [CONTROLLER; 2]);
}

#[tokio::test]
async fn records_are_deleted_at_their_leaders_even_if_a_partition_has_none() {
    let (admin, cluster) = start(with(3, 0, false), &[]).await;
    let deleted = admin.try_delete_records("t", &[(0, 5), (1, 6), (2, 7)], WAIT);
    let expected = AdminError::Unavailable("LeaderNotAvailable".into());
    assert_eq!(deleted.await, Err(expected));
    assert_eq!(admin.delete_records("t", &[(1, 8)], WAIT).await, Ok(()));
    let mut cluster = cluster.lock().unwrap();
    cluster.deleted.sort();
    assert_eq!(cluster.deleted, [(0, 0, 5), (1, 1, 6), (1, 1, 8)]);
}

#[tokio::test]
async fn a_group_is_deleted_once_it_is_empty() {
    let errors = [Code::NonEmptyGroup, Code::GroupIdNotFound];
    let (admin, cluster) = start(Cluster::default(), &errors).await;
    assert_eq!(admin.delete_group("g", WAIT).await, Ok(()));
    assert_eq!(cluster.lock().unwrap().asked, [CONTROLLER; 2]);
}

#[tokio::test]
async fn an_invalid_timeout_is_refused() {
    for (timeout, is_valid) in [("30s", false), ("0", false), ("-1", false), ("10", true)] {
        let mut client = KafkaConfig::default();
        client.set("bootstrap.servers", "127.0.0.1:9");
        client.set("socket.timeout.ms", timeout);
        match Brokers::admin(&client, Handle::current()) {
            Ok(_) => assert!(is_valid, "{timeout}"),
            Err(error) => assert!(!is_valid && error.to_string().contains("request.timeout.ms")),
        }
    }
}
