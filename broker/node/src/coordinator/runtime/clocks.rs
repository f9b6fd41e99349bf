use ottla_coordinator::Now;
use tokio::time::Instant;

/// The clocks that a shard goes by. One that the operator or NTP sets must not end sessions.
#[derive(Clone)]
pub struct Clocks {
    wall: ottla_raft::Clock,
    started: Instant,
}

impl Clocks {
    pub fn new(wall: ottla_raft::Clock) -> Clocks {
        Clocks {
            wall,
            started: Instant::now(),
        }
    }

    pub fn now(&self) -> Now {
        Now {
            steady_ms: self.steady_ms(),
            wall_ms: (self.wall)(),
        }
    }

    pub fn steady_ms(&self) -> i64 {
        self.started.elapsed().as_millis() as i64
    }
}
