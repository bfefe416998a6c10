use super::super::{BatchQuorum, MintRecovery, MintRefusal, OnConflict, Source, WriteMode};
use super::{CURRENT, MAJORITY, NOW};
use crate::bucket::{BlindWrite, Conflict, QuorumSize};
use crate::collection::merge::Stamp;
use crate::request::{Options, ReplicaChoice};
use crate::version::fence::Ballot;
use crate::version::mint::{Time, Write};
use crate::version::{Actor, Context, Dot, Payload};

const BALLOT: Ballot = Ballot { time: 7, is_retained: false };

fn stamp() -> Stamp {
    Stamp::after(NOW, Dot { actor: Actor { incarnation: 1, birth: 1 }, counter: 1 })
}

#[test]
fn a_round_proposes_unless_its_commands_accept_their_own_quorum() {
    use BatchQuorum::{Mergeable, Primaries, Sloppy};
    let own =
        Options { replicas: ReplicaChoice::First(2), w: Some(QuorumSize::All), alone: true, ..Options::default() };
    let merging = Options { alone: false, ..own.clone() };
    let on_all = Options { replicas: ReplicaChoice::Bucket, ..merging.clone() };
    let two = Some(QuorumSize::Count(2));
    let majority = |alone| Options { w: two, pw: two, sloppy: Some(false), alone, ..Options::default() };
    let (stamp, ballot) = (stamp(), Some(BALLOT));
    for (quorum, stamp, ballot, expected) in [
        (Sloppy(&own), None, ballot, Some((WriteMode::Claimed(7), own.clone()))),
        (Mergeable(&own), None, ballot, Some((WriteMode::Proposal(BALLOT), majority(true)))),
        (Primaries, None, ballot, Some((WriteMode::Proposal(BALLOT), majority(true)))),
        (Sloppy(&own), None, None, None),
        (Mergeable(&own), None, None, None),
        (Primaries, None, None, None),
        (Sloppy(&own), Some(stamp), ballot, Some((WriteMode::Mergeable(stamp, ballot), merging.clone()))),
        (Mergeable(&own), Some(stamp), ballot, Some((WriteMode::Mergeable(stamp, ballot), on_all.clone()))),
        (Primaries, Some(stamp), ballot, Some((WriteMode::MergeableProposal(stamp, BALLOT), majority(false)))),
        (Sloppy(&own), Some(stamp), None, Some((WriteMode::Mergeable(stamp, None), merging))),
        (Mergeable(&own), Some(stamp), None, Some((WriteMode::Mergeable(stamp, None), on_all))),
        (Primaries, Some(stamp), None, Some((WriteMode::Mergeable(stamp, None), majority(false)))),
    ] {
        assert_eq!(WriteMode::of_round(MAJORITY, quorum, stamp, ballot), expected, "{quorum:?} {stamp:?} {ballot:?}");
    }
}

#[test]
fn the_mode_decides_the_timestamp_and_the_message() {
    let (stamp, ballot) = (stamp(), Some(BALLOT));
    for (mode, time, proposal, is_mergeable, depends_on_read) in [
        (WriteMode::Ordinary, Time::Now(NOW), None, false, false),
        (WriteMode::Repeated(9), Time::Now(9), None, false, false),
        (WriteMode::Claimed(7), Time::Claimed(7), None, false, true),
        (WriteMode::Proposal(BALLOT), Time::Claimed(7), ballot, false, true),
        (WriteMode::Mergeable(stamp, None), Time::Stamped(stamp, None), None, true, true),
        (WriteMode::Mergeable(stamp, ballot), Time::Stamped(stamp, ballot), None, true, true),
        (WriteMode::MergeableProposal(stamp, BALLOT), Time::Stamped(stamp, ballot), ballot, true, true),
    ] {
        let properties = (mode.time(|| NOW), mode.proposal(), mode.is_mergeable(), mode.depends_on_read());
        assert_eq!(properties, (time, proposal, is_mergeable, depends_on_read), "{mode:?}");
    }
}

#[test]
fn only_the_first_attempt_of_a_plain_write_is_repeated() {
    use BlindWrite::{Sibling, Supersede};
    for (mode, has_context, blind, alone, expected) in [
        (WriteMode::Ordinary, false, Supersede, false, OnConflict::Repeat),
        (WriteMode::Repeated(9), false, Supersede, false, OnConflict::Succeed),
        (WriteMode::Ordinary, false, Sibling, false, OnConflict::Succeed),
        (WriteMode::Ordinary, true, Supersede, false, OnConflict::Succeed),
        (WriteMode::Claimed(7), true, Supersede, false, OnConflict::Succeed),
        (WriteMode::Ordinary, false, Supersede, true, OnConflict::Fail),
        (WriteMode::Proposal(BALLOT), true, Supersede, true, OnConflict::Fail),
    ] {
        let write = Write {
            payload: Payload::Tombstone,
            metadata: None,
            context: has_context.then(Context::default),
            blind,
            conflict: Conflict::Siblings,
            expires_ms: None,
            now_ms: 0,
            time: mode.time(|| NOW),
        };
        let options = Options { alone, ..Options::default() };
        assert_eq!(OnConflict::choose(&mode, &write, &options), expected, "{mode:?} {write:?} {alone}");
    }
}

#[test]
fn a_refused_write_is_retried_with_a_new_timestamp() {
    use MintRecovery::{Fail, RetryRound, ReturnToSender};
    let (round, forwarded) = (Source::Round(CURRENT), Source::Forwarded(CURRENT));
    let refusals = [MintRefusal::Late, MintRefusal::Overloaded, MintRefusal::Other];
    for (source, mode, has_time_limit, expected) in [
        (Source::Client, WriteMode::Ordinary, false, [Fail, Fail, Fail]),
        (forwarded, WriteMode::Ordinary, true, [ReturnToSender, ReturnToSender, Fail]),
        (Source::Repeat(CURRENT), WriteMode::Repeated(9), true, [ReturnToSender, ReturnToSender, Fail]),
        (round, WriteMode::Ordinary, false, [Fail, Fail, Fail]),
        (round, WriteMode::Ordinary, true, [RetryRound, RetryRound, Fail]),
        (round, WriteMode::Repeated(9), true, [RetryRound, RetryRound, Fail]),
        (round, WriteMode::Proposal(BALLOT), false, [RetryRound, Fail, Fail]),
        (round, WriteMode::Mergeable(stamp(), None), false, [RetryRound, Fail, Fail]),
    ] {
        let recoveries = refusals.map(|refusal| MintRecovery::choose(source, &mode, has_time_limit, refusal));
        assert_eq!(recoveries, expected, "{source:?} {mode:?} {has_time_limit}");
    }
}
