//! Nodes talk to each other by gRPC (HTTP/2) on the port that Kafka clients use: `peer.proto` says what.
//!
//! [`PeerServer`] answers, [`GrpcTransport`] dials. Each link has a TCP connection of its own, so that
//! neither a snapshot nor a megabyte of entries stands in front of a vote. What is said on links is the
//! raft crate's business; here are only sockets.

mod client;
mod fallback;
mod link;
mod offers;
mod resolver;
mod server;

pub use client::{Addresses, Dial, GrpcTransport, connect_tcp, introduce, introduce_via};
pub use server::{Control, PeerCheck, PeerServer, Registrations, deny};

use tokio::io::{AsyncRead, AsyncWrite};

/// The bytes of a connection, after any TLS handshake and login.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for S {}

const NODE: &str = "ottla-node";
const CLUSTER: &str = "ottla-cluster";
const CHANNEL: &str = "ottla-channel";
