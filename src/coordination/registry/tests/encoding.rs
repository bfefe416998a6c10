//! The bytes of the records that describe buckets.

use kv_core::bucket::Eviction;

use super::*;

#[test]
fn the_ring_and_bucket_records_keep_their_bytes() {
    let epoch = r#"{"counter":2,"generation":0}"#;
    let store = json_text(&StoreId(1));
    let group = format!(r#"{{"founders":[{store}],"generation":0,"id":7,"phase":"active","since":{epoch}}}"#);
    let shard = |id, slots| {
        let group = format!(r#""founders":[0],"generation":0,"id":{id},"phase":"active""#);
        format!(r#"{{{group},"place":"0","since":{epoch},"slots":{slots}}}"#)
    };
    let shards = format!(r#"{{"shards":[{},{}],"stores":[{store}]}}"#, shard(8, "[0,8191]"), shard(9, "[8192,16383]"));
    let text = [
        r#"{"epoch":{"generation":0,"counter":2},"members":[],"slices":[],"accepted_groups":{"7":0},"#,
        &format!(r#""adopted_shards":{{"jobs":{epoch}}},"cancelled_groups":[5],"closed_groups":[4,5],"#),
        &format!(r#""groups":{{"jobs":{group}}},"#),
        &format!(r#""held_buckets":{{"jobs":{{"epoch":{epoch},"shards":{{"one":{group}}},"witnesses":[{store}]}}}},"#),
        r#""policies":{"db0":{"shards":2},"jobs":{"eviction":"lru","max_bytes":1000}},"#,
        &format!(r#""reshardings":{{"jobs":{{"began":{epoch},"count":2,"seals":0,"stage":{{"copying":{shards}}}}}}},"#),
        &format!(r#""shards":{{"db0":{shards}}}}}"#),
    ]
    .concat();
    let mut ring: RingRecord = serde_json::from_str(&text).unwrap();
    assert_eq!([ring.shards("jobs").len(), ring.shards("db0").len(), ring.rest.len()], [1, 2, 0]);
    assert_eq!(ring.accepted_groups(), [7].into());

    let bucket = concat!(
        r#"{"properties":{"n":null,"r":"quorum","w":"all","pr":255,"pw":255,"sloppy":true,"notfound_ok":true,"#,
        r#""basic_quorum":false,"conflict":"siblings","blind_write":"supersede","resp_siblings":"error","#,
        r#""collections":"atomic"},"epoch":{"generation":0,"counter":2}}"#
    );
    let record: BucketRecord = serde_json::from_str(bucket).unwrap();
    let settings = ring.settings_of("jobs", &record);
    assert_eq!((settings.transactions, settings.pr, settings.eviction), (true, 0.into(), Eviction::Lru));

    let properties = ring.store_bucket("jobs", &settings).unwrap();
    assert_eq!(json_text(&BucketRecord { properties, ..record }), bucket);
    assert_eq!(json_text(&ring), text);
}

fn json_text(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap()
}
