//! Groups of several members: replication, catching up, leadership, membership, and a simulation.

mod catch_up;
mod copies;
mod full;
mod group;
mod harness;
mod heal;
mod leadership;
mod membership;
mod offline;
mod order;
mod producers;
mod reconnect;
mod replication;
mod simulation;
mod slow_disk;
mod splits;
mod stalled;
mod supervision;
mod transactions;
