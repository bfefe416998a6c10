//! Exponential backoff. The caller sleeps, and adds any jitter.

use std::time::Duration;

/// A sequence of delays that starts at `first` and doubles up to `max`.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    retries: u32,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max, retries: 0 }
    }

    /// The delay after this many earlier retries, for a caller that counts them itself.
    pub fn delay(&self, retries: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(retries)).min(self.max)
    }

    /// Counts a retry, and returns the delay before it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay(self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let delays = [(); 100].map(|()| backoff.next_delay().as_secs());
        assert_eq!(delays[..3], [1, 2, 4]);
        assert_eq!(delays[3..], [5; 97]);
        backoff.reset();
        assert_eq!(backoff.next_delay().as_secs(), 1);
    }
}
