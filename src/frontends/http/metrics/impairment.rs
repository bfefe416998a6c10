//! The metrics of a node that is slow or cordoned, or has a bad link.

use std::fmt;

use kv_core::impairment::{Cause, Impairment};
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

pub fn encode(own: &Impairment, encoder: &mut DescriptorEncoder) -> fmt::Result {
    let help = "Whether this node is marked as slow, by cause.";
    let mut family = encoder.encode_descriptor("kv_slow", help, None, MetricType::Gauge)?;
    for cause in Cause::ALL {
        let is_slow = own.slow.is_some_and(|slowness| slowness.cause == cause);
        family.encode_family(&[("cause", cause.name())])?.encode_gauge(&f64::from(is_slow))?;
    }
    let help = "Set for each peer to which this node's link is cut or slow, although other nodes reach both.";
    let mut family = encoder.encode_descriptor("kv_bad_link", help, None, MetricType::Gauge)?;
    for peer in &own.bad_links {
        family.encode_family(&[("peer", peer.0)])?.encode_gauge(&1.0)?;
    }
    let help = "Whether this node is cordoned.";
    encoder.encode_descriptor("kv_cordoned", help, None, MetricType::Gauge)?.encode_gauge(&f64::from(own.cordoned))
}
