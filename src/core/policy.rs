//! The bucket properties that were added after [`Bucket`](crate::bucket::Bucket) was released.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// By bucket name.
pub type Policies = BTreeMap<String, BucketPolicy>;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BucketPolicy {
    pub locality: Locality,
}

/// Which replicas count towards R and W.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Locality {
    /// The replicas of all zones.
    #[default]
    Cluster,
    /// The replicas in the zone of the node that receives the request. Other zones get each write asynchronously.
    Zone,
}

impl fmt::Display for Locality {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Locality::Cluster => "cluster",
            Locality::Zone => "zone",
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a locality: use zone or cluster")]
pub struct BadLocality(String);

impl FromStr for Locality {
    type Err = BadLocality;

    fn from_str(text: &str) -> Result<Locality, BadLocality> {
        match text.to_ascii_lowercase().as_str() {
            "cluster" => Ok(Locality::Cluster),
            "zone" => Ok(Locality::Zone),
            _ => Err(BadLocality(text.into())),
        }
    }
}
