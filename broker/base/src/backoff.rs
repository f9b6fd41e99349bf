//! Exponential backoff with jitter.

use std::time::Duration;

/// Delays between retries: each is twice the previous one, up to a maximum, less up to 20% of jitter.
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub fn new(first: Duration, max: Duration) -> Backoff {
        Backoff {
            first,
            max,
            next: first,
        }
    }

    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay.mul_f64(1.0 - 0.2 * rand::random::<f64>())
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
