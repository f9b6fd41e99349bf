//! What can happen to hosts, how it begins and how it ends.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ottla_tests::broker::Broker;
use ottla_tests::client::{ClientError, code};
use ottla_tests::damage::{files, flip, flush_at_start};
use ottla_tests::network::{CUT, End, Trouble};
use ottla_tests::random::Random;

use super::hosts::Hosts;
use super::replicas;
use super::volumes::Volume;

/// Records are as old as producers' clocks say; a broker refuses those of more than an hour ahead of its own.
const CLOCK_OFF_MS: u64 = 50 * 60 * 1000;
/// Less than a broker keeps free, so it accepts no records.
const FULL_DISK_FREE_BYTES: u64 = 56 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// kill -9.
    Kill(i32),
    KillAll,
    /// The host loses power: so many bytes of the newest unsynced write stay.
    PowerLoss(i32, u32),
    PowerLossAll(u32),
    /// SIGTERM.
    Terminate(i32),
    /// SIGSTOP, SIGCONT.
    Pause(i32),
    /// The same of the controller on the host, where it is a process of its own.
    KillController(i32),
    PauseController(i32),
    /// The node ends, and comes back with an empty disk. Its replicas were in sync.
    Wipe(i32),
    /// The node is started on a wrong volume.
    Volume(i32, Volume),
    /// kill -9; when the node is back, and has written all it has to files, a bit of them flips.
    Rot(i32),
    /// Nobody reaches the node, it reaches nobody.
    CutOff(i32),
    /// As `CutOff`, but clients reach it.
    CutFromPeers(i32),
    /// Only clients don't reach it.
    CutFromClients(i32),
    /// Two nodes do not reach each other, the third reaches both.
    CutPair(i32, i32),
    /// From the first to the second nothing comes through; the other way it does.
    CutOneWay(i32, i32),
    /// What the node sends to the others is lost.
    Mute(i32),
    /// What the others send to the node is lost.
    Deaf(i32),
    /// The first node cannot connect to the second. Connections in the other direction work.
    Blocked(i32, i32),
    /// The node cannot connect to any other.
    BlockedOutbound(i32),
    /// No other node can connect to the node; with `true`, no client either.
    BlockedInbound(i32, bool),
    /// So many percent of all packets are lost, between the nodes and to and from clients.
    Loss(u32),
    /// What the node is sent goes through a narrow pipe.
    SlowLink(i32),
    /// Each sync takes that much longer, in microseconds.
    SlowSyncs(i32, u32),
    FullDisk(i32),
    /// Replicas move: those of partitions that node N leads by preference to the list N modulo 3. They come back
    /// when the cluster is to be whole. Of all partitions, which takes their groups along, or only of each topic's first.
    Move(Vec<Vec<i32>>, Option<i32>),
    /// These nodes and the others do not reach each other; clients reach all.
    Split(Vec<i32>),
    /// Of five nodes each reaches only its two neighbours: every one sees a majority, and no two the same.
    Ring,
    /// SIGTERM and a new start, one node after another, as an upgrade goes.
    RollingRestart,
    /// The time of day jumps by that much, in milliseconds, and back.
    ClockJump(i32, i64),
}

impl Fault {
    /// One disk at most may rot in a round: what is damaged on two may be on no third one.
    pub fn draw(random: &mut Random, brokers: &[i32], rotten: i32) -> Fault {
        let node = one(brokers, random);
        let others: Vec<i32> = brokers.iter().copied().filter(|id| *id != node).collect();
        let other = one(&others, random);
        match random.below(33) {
            0 | 1 => Fault::Kill(node),
            2 => Fault::KillAll,
            3 => Fault::PowerLoss(node, torn(random)),
            4 => Fault::PowerLossAll(torn(random)),
            5 => Fault::Terminate(node),
            6 | 7 => Fault::Pause(node),
            8 => Fault::Wipe(node),
            9 => Fault::CutOff(node),
            10 => Fault::CutFromPeers(node),
            11 => Fault::CutFromClients(node),
            12 => Fault::CutPair(node, other),
            13 => Fault::CutOneWay(node, other),
            14 => match random.one_in(2) {
                true => Fault::Mute(node),
                false => Fault::Deaf(node),
            },
            15 => Fault::Loss(1 + random.below(15) as u32),
            16 => Fault::SlowLink(node),
            17 => Fault::SlowSyncs(node, 1000 * (1 + random.below(400)) as u32),
            18 | 19 => {
                let mut lists: Vec<_> = (0..3).map(|_| some(random, brokers)).collect();
                // What is left on a rotten disk alone is lost, whoever asks for it.
                let sound = others.iter().copied().find(|id| *id != rotten);
                for list in lists.iter_mut().filter(|list| **list == [rotten]) {
                    *list = sound.into_iter().collect();
                }
                Fault::Move(lists, random.one_in(2).then_some(0))
            }
            20 | 21 => Fault::Rot(rotten),
            22 if brokers.len() > 3 && random.one_in(2) => Fault::Ring,
            22 => Fault::Split(others[..brokers.len() / 2].to_vec()),
            23 => Fault::RollingRestart,
            24..=26 => Fault::Volume(node, Volume::draw(random, other)),
            27 => Fault::Blocked(node, other),
            28 => Fault::BlockedOutbound(node),
            29 => Fault::BlockedInbound(node, random.one_in(2)),
            30 | 31 => Fault::FullDisk(node),
            _ => {
                let off = random.below(2 * CLOCK_OFF_MS) as i64 - CLOCK_OFF_MS as i64;
                Fault::ClockJump(node, off)
            }
        }
    }

    /// What happens to controllers alone.
    pub fn draw_for_controllers(random: &mut Random, hosts: &[i32]) -> Fault {
        let host = one(hosts, random);
        match random.one_in(3) {
            true => Fault::PauseController(host),
            false => Fault::KillController(host),
        }
    }

    /// Whether this can happen while the other one lasts.
    pub fn goes_with(&self, other: &Fault, brokers: &[i32]) -> bool {
        let nodes = (self.stopped(brokers), other.stopped(brokers));
        nodes.0.iter().all(|id| !nodes.1.contains(id))
            // One replica less is enough while a disk is made good, and bandwidth is one setting of a node.
            && !matches!((self, other), (Fault::Wipe(_) | Fault::Volume(..), _) | (_, Fault::Wipe(_) | Fault::Volume(..)))
            // They end once clients reach the nodes.
            && !matches!((self, other), (Fault::Rot(_) | Fault::RollingRestart, _) | (_, Fault::Rot(_) | Fault::RollingRestart))
            && !matches!((self, other), (Fault::SlowLink(a), Fault::SlowLink(b)) if a == b)
            && !matches!((self, other), (Fault::SlowSyncs(a, _), Fault::SlowSyncs(b, _)) if a == b)
            && !matches!((self, other), (Fault::FullDisk(a), Fault::FullDisk(b)) if a == b)
            && !matches!((self, other), (Fault::ClockJump(a, _), Fault::ClockJump(b, _)) if a == b)
    }

    /// The nodes whose processes this ends or pauses.
    fn stopped(&self, brokers: &[i32]) -> Vec<i32> {
        match self {
            Fault::Kill(id)
            | Fault::PowerLoss(id, _)
            | Fault::Terminate(id)
            | Fault::Pause(id)
            | Fault::KillController(id)
            | Fault::PauseController(id)
            | Fault::Wipe(id)
            | Fault::Volume(id, _)
            | Fault::Rot(id) => vec![*id],
            Fault::KillAll | Fault::PowerLossAll(_) | Fault::RollingRestart => brokers.to_vec(),
            _ => vec![],
        }
    }

    pub async fn begin(&self, hosts: &mut Hosts) {
        match self {
            Fault::Kill(id) => hosts.node(*id).kill9(),
            Fault::KillAll => hosts.cluster.kill9_all(),
            Fault::PowerLoss(id, torn) => hosts.lose_power(&[*id], *torn).await,
            Fault::PowerLossAll(torn) => hosts.lose_power(&hosts.ids(), *torn).await,
            Fault::Terminate(id) => {
                // A process that was just started has no handler yet, and would die of the signal.
                while !handles_sigterm(hosts.node(*id).pid()) {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                hosts.node(*id).signal_terminate();
            }
            Fault::Pause(id) => hosts.node(*id).pause(),
            Fault::KillController(id) => controller(hosts, *id).kill9(),
            Fault::PauseController(id) => controller(hosts, *id).pause(),
            Fault::Wipe(id) => wipe(hosts, *id).await,
            Fault::Volume(id, volume) => volume.mount(hosts, *id).await,
            Fault::Rot(id) => {
                // On a disk that was wiped a moment ago there is no database yet.
                hosts.node(*id).wait_until_up().await;
                hosts.node(*id).kill9();
                flush_at_start(hosts.node(*id));
                hosts.node(*id).spawn();
            }
            Fault::Move(lists, only) => begin_move(hosts, lists, *only).await,
            Fault::RollingRestart => {
                for id in hosts.ids() {
                    for process in hosts.cluster.on_host(id) {
                        // It may have been started a moment ago.
                        process.wait_until_up().await;
                        process.terminate().await;
                        process.restart().await;
                    }
                }
            }
            Fault::SlowLink(id) => hosts.network.set_slow(*id, true).expect("tc works"),
            Fault::SlowSyncs(id, us) => slow_syncs(hosts, *id, *us),
            Fault::FullDisk(id) => hosts.fill_disk(*id, FULL_DISK_FREE_BYTES),
            Fault::ClockJump(id, off_ms) => hosts.clock(*id).set_off_ms(*off_ms),
            network => hosts.add_troubles(&network.troubles(&hosts.ids())),
        }
    }

    /// What was stopped starts; whether it comes up is seen later.
    pub async fn end(&self, hosts: &mut Hosts) {
        match self {
            Fault::Kill(id)
            | Fault::KillController(id)
            | Fault::PowerLoss(id, _)
            | Fault::Volume(id, _)
            | Fault::Wipe(id) => hosts.start_again(&[*id]),
            Fault::KillAll | Fault::PowerLossAll(_) => hosts.start_again(&hosts.ids()),
            Fault::Terminate(id) => {
                hosts.node(*id).wait_until_ended().await;
                hosts.node(*id).spawn();
            }
            Fault::Rot(id) => {
                hosts.node(*id).wait_until_up().await;
                rot(&hosts.node(*id).data(), hosts.random.fork());
            }
            Fault::Pause(id) => hosts.node(*id).resume(),
            Fault::PauseController(id) => controller(hosts, *id).resume(),
            Fault::Move(..) | Fault::RollingRestart => {}
            Fault::SlowLink(id) => hosts.network.set_slow(*id, false).expect("tc works"),
            Fault::SlowSyncs(id, _) => slow_syncs(hosts, *id, 0),
            Fault::FullDisk(id) => hosts.restore_disk_size(*id),
            Fault::ClockJump(id, _) => hosts.clock(*id).set_off_ms(0),
            network => hosts.remove_troubles(&network.troubles(&hosts.ids())),
        }
    }

    fn troubles(&self, brokers: &[i32]) -> Vec<Trouble> {
        let one_way = |from, to| Trouble {
            from,
            to,
            lost_percent: CUT,
            only_outgoing: false,
        };
        let blocked = |from, to| Trouble {
            only_outgoing: true,
            ..one_way(from, to)
        };
        let both = |a, b| [one_way(a, b), one_way(b, a)];
        let node = End::Node;
        let all = || brokers.iter().copied();
        let peers = |id: i32| all().filter(move |peer| *peer != id).map(node);
        match *self {
            Fault::CutOff(id) => {
                let others = peers(id).chain([End::Clients]);
                others.flat_map(|other| both(node(id), other)).collect()
            }
            Fault::CutFromPeers(id) => peers(id).flat_map(|peer| both(node(id), peer)).collect(),
            Fault::CutFromClients(id) => both(node(id), End::Clients).into(),
            Fault::CutPair(a, b) => both(node(a), node(b)).into(),
            Fault::CutOneWay(from, to) => vec![one_way(node(from), node(to))],
            Fault::Split(ref side) => {
                let other_side = || all().filter(|id| !side.contains(id));
                let pairs = side.iter().flat_map(|a| other_side().map(|b| (*a, b)));
                pairs.flat_map(|(a, b)| both(node(a), node(b))).collect()
            }
            Fault::Ring => {
                let opposite = [2, 3].map(|step| brokers.iter().cycle().skip(step));
                let cut = opposite.into_iter().flat_map(|others| all().zip(others));
                cut.map(|(a, b)| one_way(node(a), node(*b))).collect()
            }
            Fault::Mute(id) => peers(id).map(|peer| one_way(node(id), peer)).collect(),
            Fault::Deaf(id) => peers(id).map(|peer| one_way(peer, node(id))).collect(),
            Fault::Blocked(from, to) => vec![blocked(node(from), node(to))],
            Fault::BlockedOutbound(id) => peers(id).map(|peer| blocked(node(id), peer)).collect(),
            Fault::BlockedInbound(id, with_clients) => {
                let others = peers(id).chain(with_clients.then_some(End::Clients));
                others.map(|other| blocked(other, node(id))).collect()
            }
            Fault::Loss(lost_percent) => {
                let ends = || all().map(node).chain([End::Clients]);
                let pairs = ends().flat_map(|from| ends().map(move |to| (from, to)));
                let pairs = pairs.filter(|(from, to)| from != to);
                let lossy = |(from, to)| Trouble {
                    from,
                    to,
                    lost_percent,
                    only_outgoing: false,
                };
                pairs.map(lossy).collect()
            }
            _ => vec![],
        }
    }
}

fn controller(hosts: &mut Hosts, id: i32) -> &mut Broker {
    let controller = hosts.cluster.controller_beside(id);
    controller.expect("a process of its own")
}

fn slow_syncs(hosts: &Hosts, id: i32, us: u32) {
    for disk in hosts.disks(id) {
        disk.slow_syncs(us);
    }
}

/// Half of the time the newest write of each file is torn, not gone.
pub fn torn(random: &mut Random) -> u32 {
    match random.one_in(2) {
        true => random.below(100_000) as u32,
        false => 0,
    }
}

/// One node, three, or all, in some order.
fn some(random: &mut Random, brokers: &[i32]) -> Vec<i32> {
    let mut nodes = brokers.to_vec();
    nodes.rotate_left(random.below(brokers.len() as u64) as usize);
    if random.one_in(2) {
        nodes.swap(1, 2);
    }
    if random.one_in(2) {
        nodes.truncate(1 + 2 * random.below(brokers.len() as u64 / 2) as usize);
    }
    nodes
}

/// Asks for the move once; who is asked may be gone, or refuse for want of a controller.
async fn begin_move(hosts: &Hosts, lists: &[Vec<i32>], only: Option<i32>) {
    let asked = async {
        let mut connection = hosts.places().any().await?;
        let plan = |now: &[i32]| Some(lists[now[0] as usize % lists.len()].clone());
        replicas::reassign(&mut connection, only, plan).await
    };
    if let Err(error) = asked.await {
        println!("           no move: {error}");
        let unknown =
            matches!(error, ClientError::Kafka { code, .. } if code == code::UNKNOWN_SERVER_ERROR);
        assert!(!unknown, "a refusal has a reason");
    }
}

pub fn one(of: &[i32], random: &mut Random) -> i32 {
    of[random.below(of.len() as u64) as usize]
}

/// A disk may be lost only while every other one has everything. The node is seen to leave the replicas in
/// sync before its successor comes: otherwise nobody could tell when that has caught up.
async fn wipe(hosts: &mut Hosts, id: i32) {
    hosts.make_whole().await;
    hosts.node(id).kill9();
    let others: Vec<i32> = hosts
        .ids()
        .into_iter()
        .filter(|other| *other != id)
        .collect();
    hosts.cluster.wait_for_in_sync(&others).await;
    hosts.node(id).wipe();
}

/// Flips a bit of a flushed blob file. A blob file that is newer than a write-ahead log may be needed to replay it,
/// and corruption there stops the next start until an operator acts.
fn rot(data: &Path, mut random: Random) {
    let logs = files(data, ".log");
    let mut blobs = files(data, ".blob");
    blobs.retain(|blob| logs.iter().all(|log| blob < log));
    let Some(file) = blobs.get(random.below(blobs.len().max(1) as u64) as usize) else {
        return println!("           nothing to rot");
    };
    let length = fs::metadata(file).map_or(0, |found| found.len());
    if length > 0 {
        let (at, bit) = (random.below(length), random.below(8) as u32);
        println!(
            "           bit {bit} of byte {at} of {length} of {}",
            file.display()
        );
        flip(file, at, bit);
    }
}

/// How long something lasts: often shorter than it takes to notice, sometimes much longer.
pub fn hold(random: &mut Random) -> Duration {
    let ms = match random.below(6) {
        0 => random.below(300),
        1 | 2 => 300 + random.below(1200),
        3 | 4 => 1500 + random.below(2500),
        _ => 4000 + random.below(6000),
    };
    Duration::from_millis(ms)
}

fn handles_sigterm(pid: u32) -> bool {
    const SIGTERM_BIT: u64 = 1 << 14;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    u64::from_str_radix(caught.unwrap().trim(), 16).unwrap() & SIGTERM_BIT != 0
}
