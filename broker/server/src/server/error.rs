//! Why a broker does not start.

use std::io;
use std::path::PathBuf;

use ottla_node::base::identity::IdentityError;
use ottla_node::bootstrap::admission::AdmissionError;
use ottla_node::bootstrap::formation::FormationError;
use ottla_node::bootstrap::volume::VolumeError;
use ottla_node::controller_client::ControlError;
use ottla_proto::ids::NodeId;
use ottla_proto::limits::GROUP_START_WAIT_MS;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{listener} can't listen on {address}: {source}")]
    Bind {
        listener: String,
        address: String,
        source: io::Error,
    },
    #[error(transparent)]
    Security(#[from] ottla_security::SettingsError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error(transparent)]
    Store(#[from] ottla_log::StoreError),
    #[error("{} is in use: another process has this data directory open ({detail})", path.display())]
    InUse { path: PathBuf, detail: String },
    #[error(transparent)]
    Group(#[from] ottla_raft::GroupError),
    #[error("the metadata quorum has no leader after {GROUP_START_WAIT_MS} ms")]
    NoLeader,
    #[error(
        "node {0} is the only voter of the metadata quorum, but does not have the controller role. Set \
         process.roles=broker,controller, add a controller listener, and make this node the only entry of \
         controller.quorum.voters on every node; see docs/operate/recover.md"
    )]
    OnlyVoter(NodeId),
    #[error(transparent)]
    Formation(#[from] FormationError),
    #[error(transparent)]
    Registration(#[from] ControlError),
    #[error("failed to start a compaction thread: {0}")]
    Threads(io::Error),
    #[error("metrics: {0}")]
    Telemetry(String),
    #[error("failed to read the metadata; see the errors above")]
    Metadata,
}
