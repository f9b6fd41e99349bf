//! A session, and a peer that answers as a test says.

use std::sync::Mutex;

use openraft::network::RPCOption;
use ottla_log::MemoryStore;
use ottla_proto::ids::{GroupId, NodeId};
use ottla_proto::peer::{Frame, append_reply};

use super::*;
use crate::model::types::{Entry, EntryPayload, Vote, log_id};
use crate::partition::TailCache;
use crate::partition::producer_memory::ProducerMemory;
use crate::transport::{ConnectError, Connection, Transport, replica_id};

type Ends = (mpsc::Receiver<Frame>, mpsc::Sender<Frame>);

/// Every connection leads to the test.
struct ToTest(Mutex<mpsc::UnboundedSender<Ends>>);

impl Transport for ToTest {
    fn connect(
        &self,
        _: NodeId,
        _: Channel,
    ) -> BoxFuture<'static, Result<Connection, ConnectError>> {
        let ((sender, asked), (answers, receiver)) = (mpsc::channel(16), mpsc::channel(16));
        let ends = self.0.lock().expect("no panic").send((asked, answers));
        ends.expect("the test listens");
        Box::pin(std::future::ready(Ok(Connection { sender, receiver })))
    }
}

fn append(index: u64) -> Append {
    let entry = |index| Entry {
        log_id: log_id(1, index),
        payload: EntryPayload::Blank,
    };
    AppendEntriesRequest {
        vote: Vote::new_committed(1, replica_id(1, 1)),
        prev_log_id: index.checked_sub(1).map(|index| log_id(1, index)),
        leader_commit: None,
        entries: vec![entry(index)],
    }
}

fn network() -> (Network, mpsc::UnboundedReceiver<Ends>) {
    let (connections, taken) = mpsc::unbounded_channel();
    let peers = Peers::new(
        Arc::new(ToTest(Mutex::new(connections))),
        Arc::default(),
        1 << 20,
        0,
    );
    let store = Arc::new(MemoryStore::default());
    let cache = Arc::new(TailCache::new(1 << 20));
    let producers = Arc::new(ProducerMemory::new(1 << 20));
    let replica = replica_id(1, 1);
    let log = GroupLog::open(GroupId(4), replica, store, cache, producers, false);
    let network = Network {
        log: Arc::new(log.expect("it opens")),
        lease: Arc::new(Lease::new(replica, Duration::from_secs(1))),
        room: Arc::default(),
        replica,
        peers,
        throttle: GroupThrottle::new(Arc::default(), Arc::new(|| 0)),
    };
    (network, taken)
}

/// The follower refuses an append while it still writes the one before: openraft must hear of it, or it waits for ever,
/// and the follower stays behind.
#[tokio::test(start_paused = true)]
async fn a_refusal_overtakes_other_answers() {
    let (network, mut taken) = network();
    let mut client = network.client(replica_id(2, 1), Channel::Replication);
    let endless = futures_util::stream::iter([append(0), append(1)]);
    let endless = Box::pin(endless.chain(futures_util::stream::pending()));
    let option = RPCOption::new(Duration::from_secs(1));
    let answers = client.stream_append(endless, option).await;
    let mut answers = answers.unwrap_or_else(|error| panic!("{error}"));
    let follower = async {
        // All connections stay open; one of them brings appends.
        let mut open = Vec::new();
        loop {
            let (mut asked, answers) = taken.recv().await.expect("a connection");
            let frame = tokio::time::timeout(Duration::from_millis(10), asked.recv()).await;
            let frame = frame.ok().flatten().unwrap_or_default();
            if let Some(first) = frame.appends.first() {
                let refusal = AppendReply {
                    session: first.session,
                    sequence: 1,
                    result: Some(append_reply::Result::Lacks(6)),
                    shortage: 0,
                };
                let frame = Frame {
                    append_replies: vec![refusal],
                    ..Frame::default()
                };
                answers.send(frame).await.expect("it listens");
            }
            open.push((asked, answers));
        }
    };
    let answer = async {
        let wait = Duration::from_secs(1);
        tokio::time::timeout(wait, answers.next()).await
    };
    let answer = tokio::select! {
        answer = answer => answer,
        () = follower => unreachable!("it goes on"),
    };
    let told = answer.expect("an answer in time").expect("not the end");
    assert!(told.unwrap_err().to_string().contains("it lacks entry 6"));
    assert!(answers.next().await.is_none());
    let unreadable = &network.log.unreadable;
    assert_eq!(unreadable.load(std::sync::atomic::Ordering::Acquire), 7);
}

/// What only says that more is committed goes with the next entry, or by itself if none comes.
#[tokio::test(start_paused = true)]
async fn word_of_what_is_committed_waits_for_the_next_entry() {
    let (network, mut taken) = network();
    let (sent, mut appends) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some((mut asked, answers)) = taken.recv().await {
            let sent = sent.clone();
            tokio::spawn(async move {
                while let Some(frame) = asked.recv().await {
                    frame.appends.into_iter().for_each(|a| drop(sent.send(a)));
                }
                drop(answers);
            });
        }
    });
    let (input, requests) = mpsc::unbounded_channel();
    let requests = futures_util::stream::unfold(requests, |mut requests| async move {
        Some((requests.recv().await?, requests))
    });
    let mut client = network.client(replica_id(2, 1), Channel::Replication);
    let option = RPCOption::new(Duration::from_secs(1));
    let answers = client.stream_append(Box::pin(requests), option).await;
    let mut answers = answers.unwrap_or_else(|error| panic!("{error}"));
    let word = |index| Append {
        leader_commit: Some(log_id(1, index)),
        entries: Vec::new(),
        ..append(index + 1)
    };
    let test = async {
        let mut next = async || {
            let append: peer::Append = appends.recv().await.expect("it goes on");
            let committed = append.commit.map(|commit| commit.index);
            (append.entries.len(), committed)
        };
        for append in [append(0), word(0), append(1)] {
            input.send(append).expect("it listens");
        }
        assert_eq!([next().await, next().await], [(1, None), (1, None)]);
        let before = tokio::time::Instant::now();
        input.send(word(1)).expect("it listens");
        assert_eq!(next().await, (0, Some(1)));
        assert!(before.elapsed() >= Duration::from_millis(PEER_COMMIT_WAIT_MS));
    };
    tokio::select! {
        () = test => {}
        _ = answers.next() => unreachable!("nothing was answered"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_ends_when_its_position_has_been_purged() {
    let (network, mut taken) = network();
    tokio::spawn(async move {
        while let Some((mut asked, answers)) = taken.recv().await {
            tokio::spawn(async move {
                while let Some(frame) = asked.recv().await {
                    let accept = |append: &peer::Append| AppendReply {
                        session: append.session,
                        sequence: append.sequence,
                        result: Some(wire::put_append_result(Ok(Some(log_id(1, 5))))),
                        shortage: 0,
                    };
                    let frame = Frame {
                        append_replies: frame.appends.iter().map(accept).collect(),
                        ..Frame::default()
                    };
                    let _ = answers.send(frame).await;
                }
            });
        }
    });
    let mut client = network.client(replica_id(2, 1), Channel::Replication);
    // The log may be purged up to the position itself, as it is right after a snapshot.
    for (purged, ends) in [(5, false), (6, true)] {
        network.log.purge(log_id(1, purged));
        let empty = futures_util::stream::repeat(()).then(async |()| {
            tokio::time::sleep(Duration::from_millis(10)).await;
            Append {
                entries: Vec::new(),
                ..append(6)
            }
        });
        let option = RPCOption::new(Duration::from_secs(1));
        let answers = client.stream_append(Box::pin(empty), option).await;
        let answers = answers.unwrap_or_else(|error| panic!("{error}"));
        let answers: Vec<_> = answers.take(10).collect().await;
        assert!(answers.iter().all(|answer| matches!(answer, Ok(Ok(_)))));
        assert_eq!(answers.len(), if ends { 1 } else { 10 }, "{purged}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_appends_of_groups_that_are_ready_share_a_frame_up_to_its_size() {
    let half = ottla_proto::limits::PEER_FRAME_BYTES / 2;
    for (bytes, expected) in [(100, vec![5]), (half, vec![2, 2, 1])] {
        let ((sender, mut sent), (_answers, receiver)) = (mpsc::channel(16), mpsc::channel(1));
        let link = Link::start(Connection { sender, receiver }, Arc::default());
        // The link's writer has an append before the other groups run.
        link.append(peer::Append::default(), bytes);
        for link in vec![link.clone(); 4] {
            tokio::spawn(async move { link.append(peer::Append::default(), bytes) });
        }
        for appends in expected {
            assert_eq!(sent.recv().await.unwrap().appends.len(), appends);
        }
    }
}
