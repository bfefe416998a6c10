//! The fault of a request or a document that triggers a bug, which the `indexes` workload sends.
//!
//! A request that panics must fail and leave nothing behind. A document that panics must be left out of its index. The
//! workload's searches and [`check_no_damage`](super::large_values::check_no_damage) check the rest of the state.

use std::sync::Once;

use kv_test_support::resp::Reply;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::durability::KEY_PREFIX;
use super::large_values::send_all;

/// Only requests that panic afterwards write this key.
fn witness() -> String {
    format!("{KEY_PREFIX}:rolled-back")
}

/// Keeps the messages of the planted panics out of a run's output.
pub fn hide_messages() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !panic.payload_as_str().is_some_and(|message| message.starts_with("a planted panic")) {
                print(panic);
            }
        }));
    });
}

/// Triggers one panic, and checks that no earlier one has written.
pub async fn trigger(node: u32, rng: &mut StdRng) -> Result<(), String> {
    hide_messages();
    let witness = witness();
    let index = format!("FT.CREATE planted PREFIX 1 {witness}- SCHEMA t TEXT");
    let script = "redis.call('rpush', KEYS[1], 1) redis.pcall('rpush', KEYS[1], 'plantedcommand')";
    let requests = [
        format!("RPUSH {witness} 1 plantedcommand"),
        format!("MULTI; RPUSH {witness} 1; RPUSH {witness} plantedcommand; EXEC"),
        format!("EVAL \"{script}\" 1 {witness}"),
        format!(
            "MULTI; {index}; RPUSH {witness} 1; FT.SEARCH planted plantedstem; RPUSH {witness} plantedcommand; EXEC"
        ),
    ];
    let request = requests.choose(rng).unwrap();
    let replies = send_all(node, false, &Vec::from_iter(request.split("; ").map(String::from))).await;
    if let Some([.., reply]) = replies.as_deref()
        && !matches!(reply, Reply::Error(_))
    {
        return Err(format!("{request} has replied {reply} despite its panic"));
    }

    // The index is often built again, so both its build and a write meet such documents.
    let text = ["\"word plantedstem\"", "plantedfield"].choose(rng).unwrap();
    let write = format!("HSET {witness}-{} t {text} other 1", rng.random_range(0..4));
    let mut commands = vec![write, index];
    if rng.random() {
        commands.insert(0, "FT.DROPINDEX planted".into());
    }
    send_all(node, false, &commands).await;

    let check = ["MULTI".into(), format!("EXISTS {witness}"), "EXEC".into()];
    match send_all(node, rng.random(), &check).await.and_then(|mut replies| replies.pop()) {
        Some(Reply::Array(replies)) if replies == [Reply::Integer(1)] => {
            Err(format!("node {node} has a key that only requests with a panic have written"))
        }
        _ => Ok(()),
    }
}
