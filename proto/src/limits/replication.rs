//! Limits and timers of replication and of calls between nodes.

use super::Limit;

pub(super) static REACHABLE: &[&Limit] = &[
    &PEER_SESSIONS_LIMIT,
    &SNAPSHOT_STATES_LIMIT,
    &SPLIT_GROUPS_LIMIT,
];

pub static SPLIT_GROUPS_LIMIT: Limit = Limit::new(
    "split_groups",
    "Raise ottla.rebalance.split.bytes, add brokers, or enable tiered storage.",
);
pub static PEER_SESSIONS_LIMIT: Limit = Limit::new(
    "peer_sessions",
    "Reassign partitions to fewer distinct replica lists, so that the two brokers share fewer Raft groups.",
);
pub static SNAPSHOT_STATES_LIMIT: Limit = Limit::new(
    "snapshot_states",
    "Raise the feature ottla.version to 1, or reassign some of the Raft group's partitions.",
);

/// Target size of one replication group log entry: what one fsync carries under load.
pub const GROUP_ENTRY_BYTES: usize = 1 << 20;
/// Batches in one group log entry, whatever their size.
pub const GROUP_ENTRY_BATCHES: usize = 4096;
/// A group's next entry waits for those who were just answered after an entry that took this long: timers are good to
/// a millisecond.
pub const GATHER_AFTER_MS: u64 = 3;
/// It waits at most for this part of what the last one took, and for this long.
pub const GATHER_PART: u32 = 4;
pub const GATHER_MS_MAX: u64 = 5;
/// Entries that go at once, at most, between two waits that are in vain.
pub const GATHER_PAUSE_ENTRIES: u32 = 256;
/// Full entries of one group on their way to the disk at a time.
pub const GROUP_ENTRIES_IN_FLIGHT: usize = 12;
/// Record bytes handed to replication or apply in one read of a group's log.
pub const RAFT_READ_BYTES: usize = 4 << 20;
/// Entries between two checkpoints of a group: what a start after a crash replays at most.
pub const CHECKPOINT_ENTRIES: u64 = 1000;
/// After how long without an answer metrics count a voter of the metadata quorum as gone.
pub const VOTER_SILENT_MS: u64 = 10_000;
/// How long the controller waits to see its own committed change.
pub const METADATA_COMMIT_WAIT_MS: u64 = 10_000;
/// How long a starting group may take to elect before its partitions are served without a leader.
pub const GROUP_START_WAIT_MS: u64 = 10_000;
/// A peer must have made its first call after this long.
pub const PEER_HELLO_WAIT_MS: u64 = 10_000;
/// How often a silent peer is asked whether it is there, and how long it may take to say so.
pub const PEER_PING_MS: u64 = 10_000;
pub const PEER_PING_WAIT_MS: u64 = 10_000;
/// How long a stopping broker waits for the calls of one peer.
pub const PEER_SHUTDOWN_WAIT_MS: u64 = 2000;
/// Calls of one peer connection that may be open at a time.
pub const PEER_STREAMS: u32 = 256;
/// Bytes of appends that gather in one message to a peer.
pub const PEER_FRAME_BYTES: usize = 1 << 20;
/// Longest message of somebody who is not known to be a peer, and of a call that is no link.
pub const PEER_HELLO_BYTES: usize = 2 << 20;
/// Longest message from a peer: one entry of the longest request, with room for what surrounds it.
pub const PEER_MESSAGE_BYTES: usize = 256 << 20;
/// Bytes of appends on their way to one peer, over all groups, at most: on a small budget it is less.
pub const PEER_IN_FLIGHT_BYTES: usize = 16 << 20;
/// Appends of one group on their way to one peer.
pub const PEER_SESSION_APPENDS: usize = 32;
/// How long a follower waits for word of what is committed, if no entries come that bring it.
pub const PEER_COMMIT_WAIT_MS: u64 = 2;
/// Entries that a follower may lack and still be sent, if it is short of disk space and a majority needs it: more than
/// are ever on their way to being committed.
pub const SHORT_LAG_ENTRIES: u64 = 32;
/// How often a replica on a full disk asks what its group has deleted.
pub const DELETED_LOOK_MS: u64 = 1000;
/// Sessions of one connection that a node takes from a peer: one for each Raft group that the peer leads.
pub const PEER_SESSIONS: usize = 4096;
/// Calls of one connection that a node works on at a time.
pub const PEER_CALLS: usize = 1024;
/// HTTP/2: the window for answers, and for whatever comes from a node that belongs to no cluster; a frame. The window
/// for appends and snapshots is what may be in flight.
pub const PEER_WINDOW_BYTES: u32 = 1 << 20;
pub const PEER_HTTP2_FRAME_BYTES: u32 = 1 << 20;
/// Silence on a link with open questions after which the peer is pinged, and given up.
pub const PEER_LINK_PING_MS: u64 = 1000;
pub const PEER_SILENCE_MS: u64 = 3000;
/// How long a dial may take.
pub const PEER_DIAL_MS: u64 = 1000;
/// How long a dial of one of a peer's addresses has for itself before the next one is tried, too.
pub const PEER_NEXT_ADDRESS_MS: u64 = 200;
/// Pauses between dials of a peer that does not answer: the first, the longest.
pub const PEER_REDIAL_MIN_MS: u64 = 20;
pub const PEER_REDIAL_MAX_MS: u64 = 500;
/// How often a leader tells its followers that it is there.
pub const HEARTBEAT_MS: u64 = 200;
/// Silence of a leader after which followers look for another one: drawn between the two.
/// A leader serves reads for the shorter one after a majority has answered it, and followers refuse
/// to vote for the longer one.
pub const ELECTION_TIMEOUT_MIN_MS: u64 = 600;
pub const ELECTION_TIMEOUT_MAX_MS: u64 = 1000;
/// If every majority has a disk with stalls of this length, an election waits for the disks.
pub const ELECTION_SLOW_SYNC_MS: u32 = 300;
/// Once a leader's process is seen to be gone, its followers ask for votes one after another, this far
/// apart; the first waits once, so that the others have seen it, too.
pub const ELECTION_STAGGER_MS: u64 = 50;
/// How long another voter has to say who it is, while a cluster is being formed; and how often it is asked.
pub const FORMATION_CALL_WAIT_MS: u64 = 1000;
pub const FORMATION_PAUSE_MS: u64 = 100;
/// Pause between two tries of a call to the active controller, and how long one try may take.
pub const CONTROL_PAUSE_MS: u64 = 50;
pub const CONTROL_CALL_WAIT_MS: u64 = 10_000;
/// How long a leader waits for the controller to take its report, which it repeats: it may have gone to one that is gone.
pub const LEADER_REPORT_WAIT_MS: u64 = 1000;
/// How often a broker looks at which groups it leads, and how often a leader looks at who is in sync.
pub const LEADERSHIP_LOOK_MS: u64 = 50;
pub const IN_SYNC_LOOK_MS: u64 = 500;
/// How long a voter of the metadata quorum has to say who the others are.
pub const VOTERS_CALL_WAIT_MS: u64 = 1000;
/// How long a node has to report its supported feature levels before an upgrade of a level is refused.
pub const FEATURES_CALL_WAIT_MS: u64 = 3000;
/// How often a group's leader compares its members with what the metadata says.
pub const MEMBERSHIP_LOOK_MS: u64 = 500;
/// How long one step of a change of members may take before it is looked at anew.
pub const MEMBERSHIP_STEP_WAIT_MS: u64 = 30_000;
/// How long a broker that stops waits until others lead what it led.
pub const LEADER_HANDOVER_WAIT_MS: u64 = 5000;
/// How often a broker looks at whether the preferred replicas of what it leads are in sync, for how long they
/// have to be before leaderships move back to them, and how far behind they may be then.
pub const PREFERRED_LOOK_MS: u64 = 1000;
pub const PREFERRED_STEADY_MS: u64 = 10_000;
pub const PREFERRED_LAG_MS: u64 = 2000;
/// How long a follower hears a leader that is fenced before it asks for the group, and how much longer the next one waits.
pub const FENCED_LEADER_MS: u64 = 2000;
/// How long the other replicas of a new Raft group leave the first election to the preferred one.
pub const FIRST_ELECTION_WAIT_MS: u64 = 5000;
/// How long a Metadata response waits for a leader change on this broker to end, and how often it checks.
pub const LEADER_CHANGE_WAIT_MS: u64 = 1000;
pub const LEADER_CHANGE_POLL_MS: u64 = 10;
/// How long an election on request waits until the metadata tells of the new leader.
pub const ELECTION_TOLD_WAIT_MS: u64 = 3000;
/// How often a leader looks at how far its followers are.
pub const GROUP_WATCH_MS: u64 = 200;
/// Raft rows (without record data) that a group keeps for followers that lag; then a snapshot serves them.
pub const RAFT_KEEP_BYTES: u64 = 16 << 20;
/// Entries between two purges of raft rows.
pub const RAFT_PURGE_ENTRIES: u64 = 256;
/// Partition states of one snapshot. At `ottla.version` 0 they include the producers.
pub const SNAPSHOT_STATES_BYTES: usize = 512 << 20;
/// Snapshot data handed to the writer and not written yet.
pub const SNAPSHOT_WRITE_BYTES: usize = 16 << 20;
/// Snapshots on their way to one peer; those of other groups wait.
pub const SNAPSHOT_TRANSFERS: usize = 2;
/// How long a snapshot waits for its sender's corrupt data to be repaired, before it leaves that data out.
pub const SNAPSHOT_REPAIR_WAIT_MS: u64 = 5_000;
/// How long tombstones are kept after the last data was sent to a replica that catches up. It covers pauses between transfers.
pub const TOMBSTONE_HOLD_MS: u64 = 10_000;
/// How long the other side of a snapshot transfer may be silent.
pub const SNAPSHOT_SILENCE_MS: u64 = 30_000;

/// Automatically placed Raft groups per broker, beyond which none of them is split.
pub const SPLIT_GROUPS_PER_BROKER: usize = 1024;
/// The most partitions in the second child of a split, so that its record fits a metadata record.
pub const SPLIT_PARTITIONS: usize = 16_384;
/// Entries before the checkpoint that the children of a split keep for their followers.
pub const SPLIT_KEPT_ENTRIES: u64 = 256;
