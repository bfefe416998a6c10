//! The requests of a measurement.

use rand::{Rng, RngExt};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mix {
    pub read_percent: u8,
    /// Whether all connections share one Zipf-like distribution of keys. Otherwise keys are uniform.
    pub is_skewed: bool,
    pub commands: Commands,
}

/// What a RESP connection sends. The other protocols have only strings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Commands {
    Strings,
    /// KV reads one replica instead of a quorum.
    StringsFromOneReplica,
    Incr,
    Hset,
    Zadd,
}

impl Mix {
    pub const fn uniform(read_percent: u8, commands: Commands) -> Mix {
        Mix { read_percent, is_skewed: false, commands }
    }

    /// The index of the next key, and whether to read it. Skewed, index `i` has a probability of about `1 / (i + 1)`
    /// times that of the first.
    pub fn choose(&self, keys: usize, random: &mut impl Rng) -> (usize, bool) {
        let index = match self.is_skewed {
            true => (((keys + 1) as f64).powf(random.random()) as usize).clamp(1, keys) - 1,
            false => random.random_range(0..keys),
        };
        (index, random.random_range(0..100) < self.read_percent)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    #[test]
    fn a_skewed_mix_sends_half_of_its_requests_to_one_percent_of_the_keys() {
        let (mix, mut random) =
            (Mix { is_skewed: true, ..Mix::uniform(50, Commands::Strings) }, SmallRng::seed_from_u64(0));
        let chosen = Vec::from_iter((0..1000).map(|_| mix.choose(10_000, &mut random)));
        assert!((450..550).contains(&chosen.iter().filter(|(index, _)| *index < 100).count()));
        assert!((450..550).contains(&chosen.iter().filter(|(_, is_read)| *is_read).count()));
    }
}
