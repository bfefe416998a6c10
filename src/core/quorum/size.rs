//! Resolves a request's options and its bucket's defaults to quorum sizes.

use crate::bucket::{BucketSettings, QuorumSize};
use crate::request::{Failure, Options};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuorumSizes {
    /// The number of primaries to use.
    pub n: u8,
    /// R or W.
    pub needed: u8,
    /// PR or PW.
    pub primaries: u8,
    /// Whether fallbacks replace primaries that are down.
    pub sloppy: bool,
}

impl QuorumSizes {
    /// Whether PR or PW is above zero. The result of such a request depends on which nodes are primaries, so its
    /// coordinator and the primaries that it counts need a lease.
    pub fn is_strict(&self) -> bool {
        self.primaries > 0
    }

    /// The corresponding sizes for `n` primaries. All stays all and a majority stays a majority, so quorums that are
    /// given by name overlap under any replication factor. Other numbers stay, as far as `n` allows.
    #[must_use]
    pub fn resized(self, n: u8) -> QuorumSizes {
        let primaries = resize(self.primaries, self.n, n);
        QuorumSizes { n, needed: resize(self.needed, self.n, n).max(primaries), primaries, ..self }
    }

    /// The sizes for a list of `to` primaries, if these are for a list of `from`.
    #[inline]
    pub(super) fn for_list(self, from: usize, to: usize, n_max: u8) -> QuorumSizes {
        if from == to { self } else { self.resized(to.min(n_max.into()) as u8) }
    }
}

/// `size` out of `n`, by name if it is all or the smallest majority.
pub fn named(size: u8, n: u8) -> QuorumSize {
    [QuorumSize::All, QuorumSize::Quorum].into_iter().find(|name| name.of(n) == size).unwrap_or(size.into())
}

/// One size of [`QuorumSizes::resized`].
pub fn resize(size: u8, from: u8, to: u8) -> u8 {
    let least = if size > from / 2 { QuorumSize::Quorum.of(to) } else { 0 };
    named(size, from).of(to).min(to).max(least)
}

/// How many primaries of any list a request may use. Unlike N, this does not depend on the replication factor.
#[inline]
pub fn n_max(options: &Options, bucket: &BucketSettings) -> u8 {
    options.replicas.limit().or(bucket.n).unwrap_or(u8::MAX)
}

/// Fails if the sizes are impossible with this replication factor.
pub fn read_sizes(options: &Options, bucket: &BucketSettings, replication: u8) -> Result<QuorumSizes, Failure> {
    let n = replicas(options, bucket, replication)?;
    let (r, pr) = (options.r.unwrap_or(bucket.r).of(n), options.pr.unwrap_or(bucket.pr).of(n));
    sizes(options, bucket, n, ("r", r), ("pr", pr))
}

/// Fails if the sizes are impossible with this replication factor.
pub fn write_sizes(options: &Options, bucket: &BucketSettings, replication: u8) -> Result<QuorumSizes, Failure> {
    let n = replicas(options, bucket, replication)?;
    let (w, pw) = (options.w.unwrap_or(bucket.w).of(n), options.pw.unwrap_or(bucket.pw).of(n));
    sizes(options, bucket, n, ("w", w), ("pw", pw))
}

#[inline(always)]
fn replicas(options: &Options, bucket: &BucketSettings, replication: u8) -> Result<u8, Failure> {
    let most = bucket.n.unwrap_or(replication).min(replication);
    match options.replicas.limit() {
        Some(0) => Err(Failure::Invalid("n=0: at least one replica must be used".into())),
        Some(n) if n > most => {
            Err(Failure::Invalid(format!("n={n}, but the bucket keeps {most} replicas; a request may only lower n")))
        }
        n => Ok(n.unwrap_or(most)),
    }
}

#[inline(always)]
fn sizes(
    options: &Options,
    bucket: &BucketSettings,
    n: u8,
    (name, needed): (&str, u8),
    (primary_name, primaries): (&str, u8),
) -> Result<QuorumSizes, Failure> {
    if needed == 0 {
        return Err(Failure::Invalid(format!("{name}=0: at least one replica must answer")));
    }
    for (name, size) in [(name, needed), (primary_name, primaries)] {
        if size > n {
            return Err(Failure::Invalid(format!("{name}={size}, but only n={n} replicas are used")));
        }
    }
    if options.strict && options.sloppy == Some(true) {
        return Err(Failure::Invalid("strict and sloppy cannot be combined".into()));
    }
    let primaries = if options.strict { needed.max(primaries) } else { primaries };
    let sloppy = !options.strict && options.sloppy.unwrap_or(bucket.sloppy);
    // PR and PW also raise R and W.
    Ok(QuorumSizes { n, needed: needed.max(primaries), primaries, sloppy })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::QuorumSize::*;
    use crate::request::ReplicaChoice;

    fn refused(options: Options) -> String {
        write_sizes(&options, &BucketSettings::default(), 3).unwrap_err().to_string()
    }

    #[test]
    fn named_sizes_depend_on_n() {
        let options = Options { replicas: ReplicaChoice::First(2), r: Some(All), ..Options::default() };
        let sizes = read_sizes(&options, &BucketSettings::default(), 3).unwrap();
        assert_eq!(sizes, QuorumSizes { n: 2, needed: 2, primaries: 0, sloppy: true });
    }

    #[test]
    fn strict_means_primaries_only() {
        let options = Options { w: Some(Count(3)), strict: true, ..Options::default() };
        let sizes = write_sizes(&options, &BucketSettings::default(), 3).unwrap();
        assert_eq!(sizes, QuorumSizes { n: 3, needed: 3, primaries: 3, sloppy: false });
    }

    #[test]
    fn impossible_sizes_are_refused() {
        assert_eq!(refused(Options { w: Some(Count(4)), ..Options::default() }), "w=4, but only n=3 replicas are used");
        assert_eq!(
            refused(Options { pw: Some(Count(3)), replicas: ReplicaChoice::First(2), ..Options::default() }),
            "pw=3, but only n=2 replicas are used"
        );
        assert_eq!(
            refused(Options { w: Some(Count(0)), ..Options::default() }),
            "w=0: at least one replica must answer"
        );
        assert_eq!(
            refused(Options { replicas: ReplicaChoice::First(4), ..Options::default() }),
            "n=4, but the bucket keeps 3 replicas; a request may only lower n"
        );
    }

    #[test]
    fn resizing_keeps_majorities_and_all() {
        for (from, to) in (1..10).flat_map(|from| (1..10).map(move |to| (from, to))) {
            assert_eq!((resize(0, from, to), resize(from, from, to)), (0, to));
            for size in 1..=from {
                let resized = resize(size, from, to);
                assert!((1..=to).contains(&resized) && (size <= from / 2 || resized > to / 2));
                assert_eq!(resize(size, from, from), size);
            }
        }
        assert_eq!([resize(1, 3, 6), resize(2, 3, 6), resize(4, 6, 3), resize(2, 6, 3)], [1, 4, 2, 2]);
    }
}
