//! Exponential backoff with jitter.

use std::time::Duration;

/// Delays between retries: each is twice the previous one, up to a maximum, less up to 20% of jitter.
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff {
            first,
            max,
            next: first,
        }
    }

    pub fn next_delay(&mut self) -> Duration {
        self.next_exact_delay()
            .mul_f64(1.0 - 0.2 * rand::random::<f64>())
    }

    /// The next delay without jitter, for callers that must be deterministic or add their own.
    pub fn next_exact_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// The delay without jitter after this many earlier delays, for callers that count failures themselves.
    pub fn delay_after(&self, retries: u32) -> Duration {
        let factor = 2u32.saturating_pow(retries);
        self.first.saturating_mul(factor).min(self.max)
    }

    /// Whether the delays have stopped growing.
    pub fn is_at_max(&self) -> bool {
        self.next >= self.max
    }

    /// Call after a success.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exact_delays_double_up_to_the_maximum() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(10), ms(50));
        for (retries, expected) in (0..).zip([10, 20, 40, 50, 50]) {
            assert_eq!(backoff.is_at_max(), expected == 50);
            assert_eq!(backoff.delay_after(retries), ms(expected));
            assert_eq!(backoff.next_exact_delay(), ms(expected));
        }
        assert_eq!(backoff.delay_after(u32::MAX), ms(50));
    }

    #[test]
    fn delays_double_up_to_the_maximum_until_reset() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(100), ms(500));
        for _ in 0..2 {
            for nominal in [100, 200, 400, 500, 500] {
                let delay = backoff.next_delay();
                assert!(
                    (ms(nominal * 79 / 100)..=ms(nominal)).contains(&delay),
                    "{delay:?}"
                );
            }
            backoff.reset();
        }
    }
}
