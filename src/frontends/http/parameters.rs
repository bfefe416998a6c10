//! Query parameters.

use std::time::Duration;

use actix_web::web::Query;
use kv_core::bucket::{BucketSettings, Locality, QuorumSize};
use kv_core::request::{Options, ReplicaChoice};

use super::error::{HttpError, HttpResult};

/// Unknown parameters are ignored, as in Riak.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Parameters {
    r: Option<QuorumSize>,
    w: Option<QuorumSize>,
    pr: Option<QuorumSize>,
    pw: Option<QuorumSize>,
    dw: Option<QuorumSize>,
    rw: Option<QuorumSize>,
    node_confirms: Option<QuorumSize>,
    n_val: Option<QuorumSize>,
    timeout_ms: Option<u32>,
    sloppy: Option<bool>,
    locality: Option<Locality>,
    notfound_ok: Option<bool>,
    basic_quorum: Option<bool>,
    pub returnbody: bool,
    /// Like `returnbody`, for a counter.
    pub returnvalue: bool,
    /// Whether a set or map comes with its causal context. The default is true.
    pub include_context: Option<bool>,
    /// Selects one sibling.
    pub vtag: Option<String>,
    /// `true` or `stream` requests a listing.
    pub keys: Option<String>,
    /// Like `keys`.
    pub buckets: Option<String>,
    /// `false` omits the properties from `/riak/BUCKET`.
    pub props: Option<String>,
}

impl Parameters {
    /// Reports all invalid parameters, one per line.
    pub fn parse(query: &str) -> HttpResult<Parameters> {
        let mut parameters = Parameters::default();
        let mut errors = vec![];
        let pairs = Query::<Vec<(String, String)>>::from_query(query)
            .map_err(|error| HttpError::bad_request(error.to_string()))?;
        for (name, value) in pairs.into_inner() {
            if let Err(error) = parameters.set(&name, value) {
                errors.push(error);
            }
        }
        if parameters.locality.is_some() && parameters.n_val.is_some() {
            errors.push("locality and n_val cannot be combined".into());
        }
        if errors.is_empty() { Ok(parameters) } else { Err(HttpError::bad_request(errors.join("\n"))) }
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), String> {
        match name {
            "r" => self.r = size(name, &value)?,
            "w" => self.w = size(name, &value)?,
            "pr" => self.pr = size(name, &value)?,
            "pw" => self.pw = size(name, &value)?,
            "dw" => self.dw = size(name, &value)?,
            "rw" => self.rw = size(name, &value)?,
            "node_confirms" => self.node_confirms = size(name, &value)?,
            "n_val" => self.n_val = size(name, &value)?,
            "timeout" => {
                let timeout: u32 = value.parse().map_err(|_| format!("Bad timeout value {value:?}"))?;
                // Riak uses 0 for no timeout.
                self.timeout_ms = Some(timeout).filter(|ms| *ms > 0);
            }
            "sloppy_quorum" => self.sloppy = flag(name, &value)?,
            "locality" if value == "default" => self.locality = None,
            "locality" => self.locality = Some(value.parse::<Locality>().map_err(|error| error.to_string())?),
            "notfound_ok" => self.notfound_ok = flag(name, &value)?,
            "basic_quorum" => self.basic_quorum = flag(name, &value)?,
            "returnbody" => self.returnbody = value == "true",
            "returnvalue" => self.returnvalue = value == "true",
            "include_context" => self.include_context = flag(name, &value)?,
            "vtag" => self.vtag = Some(value),
            "keys" => self.keys = Some(value),
            "buckets" => self.buckets = Some(value),
            "props" => self.props = Some(value),
            _ => {}
        }
        Ok(())
    }

    pub fn timeout(&self) -> Option<Duration> {
        self.timeout_ms.map(|ms| Duration::from_millis(ms.into()))
    }

    /// The read options for a bucket with `n` replicas.
    pub fn read(&self, n: u8) -> HttpResult<Options> {
        self.check(n, [self.r, self.pr])?;
        let (r, pr) = (self.r.map(at_least_one), self.pr);
        Ok(Options { r, pr, notfound_ok: self.notfound_ok, basic_quorum: self.basic_quorum, ..self.common(n) })
    }

    /// The write options. Acknowledged writes are durable, so W is the largest of `w`, `dw` and `node_confirms`.
    pub fn write(&self, bucket: &BucketSettings, n: u8) -> HttpResult<Options> {
        self.check(n, [self.w, self.pw, self.dw, self.node_confirms])?;
        // A size keeps its name, because the key has more than `n` replicas during some changes of the factor.
        let rank = |size: &QuorumSize| (size.of(n), size.of(u8::MAX));
        let minimum = [self.dw, self.node_confirms].into_iter().flatten().max_by_key(rank);
        let w = match minimum {
            Some(least) => Some(std::cmp::max_by_key(self.w.unwrap_or(bucket.w), least, rank)),
            None => self.w,
        };
        Ok(Options { w: w.map(at_least_one), pw: self.pw, ..self.common(n) })
    }

    /// Applies `rw` as the default of both `r` and `w`.
    pub fn delete(mut self) -> Parameters {
        (self.r, self.w) = (self.r.or(self.rw), self.w.or(self.rw));
        self
    }

    fn common(&self, n: u8) -> Options {
        let n = self.n_val.filter(|asked| *asked != QuorumSize::All).map(|asked| asked.of(n));
        let replicas = self.locality.map(ReplicaChoice::Within).or(n.map(ReplicaChoice::First)).unwrap_or_default();
        Options { replicas, sloppy: self.sloppy, timeout_ms: self.timeout_ms, ..Options::default() }
    }

    fn check<const N: usize>(&self, n: u8, sizes: [Option<QuorumSize>; N]) -> HttpResult<()> {
        let n = self.n_val.map_or(n, |asked| asked.of(n).min(n));
        if sizes.into_iter().flatten().any(|size| size.of(n) > n) {
            return Err(HttpError::bad_request(format!("Specified w/dw/pw values invalid for bucket n value of {n}")));
        }
        Ok(())
    }
}

/// In Riak, 0 means not waiting for any replica. KV always waits for one.
fn at_least_one(size: QuorumSize) -> QuorumSize {
    if size == QuorumSize::Count(0) { QuorumSize::One } else { size }
}

fn size(name: &str, value: &str) -> Result<Option<QuorumSize>, String> {
    if value == "default" {
        return Ok(None);
    }
    // A number over 255 must fail as too large for N, not as malformed.
    let many = value.parse::<u64>().is_ok().then_some(QuorumSize::Count(u8::MAX));
    value.parse().ok().or(many).map(Some).ok_or_else(|| {
        format!("{name} query parameter must be an integer or one of the following words: 'one', 'quorum' or 'all'")
    })
}

fn flag(name: &str, value: &str) -> Result<Option<bool>, String> {
    match value.to_ascii_lowercase().as_str() {
        "true" => Ok(Some(true)),
        "false" => Ok(Some(false)),
        "default" => Ok(None),
        _ => Err(format!("{name} query parameter must be true or false")),
    }
}

#[cfg(test)]
mod tests {
    use QuorumSize::*;
    use proptest::prelude::*;

    use super::*;

    fn write(query: &str) -> Options {
        Parameters::parse(query).unwrap().write(&BucketSettings::default(), 3).unwrap()
    }

    #[test]
    fn dw_and_node_confirms_raise_w() {
        assert_eq!(write("").w, None);
        assert_eq!(write("w=1").w, Some(Count(1)));
        assert_eq!(write("n_val=254").locality(), None);
        assert_eq!(write("w=1&dw=quorum").w, Some(QuorumSize::Quorum));
        assert_eq!(write("w=all&dw=1&node_confirms=2").w, Some(QuorumSize::All));
        assert_eq!(write("dw=1").w, Some(QuorumSize::Quorum), "the bucket's w stays");
        assert_eq!((write("w=0").w, write("w=default&pw=one").pw), (Some(One), Some(One)));
    }

    #[test]
    fn rw_sets_r_and_w_of_a_delete() {
        let delete = Parameters::parse("rw=all&w=1").unwrap().delete();
        let (read, write) = (delete.read(3).unwrap(), delete.write(&BucketSettings::default(), 3).unwrap());
        assert_eq!((read.r, write.w), (Some(All), Some(Count(1))));
    }

    #[test]
    fn errors_match_riak() {
        let refused = Parameters::parse("r=x&timeout=soon&notfound_ok=1&vtag=a&strange=b").unwrap_err().to_string();
        assert_eq!(
            refused,
            "400 Bad Request: r query parameter must be an integer or one of the following words: 'one', 'quorum' or 'all'\n\
             Bad timeout value \"soon\"\nnotfound_ok query parameter must be true or false"
        );
        let refused = Parameters::parse("r=1000").unwrap().read(3).unwrap_err().to_string();
        assert_eq!(refused, "400 Bad Request: Specified w/dw/pw values invalid for bucket n value of 3");
    }

    proptest! {
        #[test]
        fn no_query_panics(query: String) {
            if let Ok(parameters) = Parameters::parse(&query) {
                let _ = parameters.read(3);
            }
        }
    }
}
