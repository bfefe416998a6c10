//! Admission control: bounds the requests in flight by number and by bytes.
//!
//! A write is charged for its payload, and a read for the average size of recent results. Requests over a limit are
//! refused on arrival. Queueing delay is handled separately, by `coordinator::shedding`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use kv_config::NodeLimits;
use kv_core::request::{Failure, Request};

use crate::runtime::watchdog::ProgressMonitor;

/// The retry delay in an overload error: roughly the time that the requests in flight need.
const RETRY_AFTER_MS: u32 = 100;
/// The approximate memory of a request without its key and value.
const OVERHEAD_BYTES: u64 = 512;
/// The window of the moving average of read sizes.
const READS: u64 = 64;
/// A write may take a second longer than the request timeout for each such amount of data.
const SLOWEST_BYTES_PER_S: f64 = (1 << 20) as f64;
/// The most that its size adds to the timeout of a write.
pub const EXTRA_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Admission {
    limit: u32,
    taken: AtomicU32,
    bytes_max: u64,
    bytes: AtomicU64,
    /// The moving average of read sizes.
    read_bytes: AtomicU64,
    pub progress: Arc<ProgressMonitor>,
}

/// Held by one request until it is answered.
#[derive(Debug)]
pub struct Permit {
    _slot: CountedCall,
    room: Room,
}

#[derive(Debug)]
struct CountedCall {
    of: Arc<Admission>,
    /// Set if the watchdog expects the request to end in time.
    generation: Option<usize>,
}

/// A request's memory reservation. It outlives the answer if the operation continues in the background.
#[derive(Debug)]
pub struct Room {
    of: Arc<Admission>,
    bytes: u64,
}

impl Admission {
    /// `limit` permits with no byte limit.
    pub fn new(limit: u32) -> Arc<Admission> {
        Admission::of(limit, u64::MAX)
    }

    /// The node's limits on client requests.
    pub fn of_calls(limits: &NodeLimits) -> Arc<Admission> {
        Admission::of(limits.calls_in_flight_max, limits.calls_bytes_max)
    }

    fn of(limit: u32, bytes_max: u64) -> Arc<Admission> {
        let (taken, bytes, read_bytes) = (AtomicU32::new(0), AtomicU64::new(0), AtomicU64::new(0));
        Arc::new(Admission { limit, taken, bytes_max, bytes, read_bytes, progress: Arc::default() })
    }

    pub fn admit(self: &Arc<Self>) -> Option<Permit> {
        self.slot().map(|_slot| Permit { _slot, room: Room { of: self.clone(), bytes: 0 } })
    }

    /// A permit for a request, or [`Failure::Overloaded`].
    pub fn admit_call(self: &Arc<Self>, request: &Request) -> Result<Permit, Failure> {
        let room = self.room(self.expected_bytes(request));
        let room = room.ok_or_else(|| overloaded("limits.calls_bytes_max"))?;
        let mut slot = self.slot().ok_or_else(|| overloaded("limits.calls_in_flight_max"))?;
        // A request's own timeout may be of any length.
        slot.generation = request.options.timeout_ms.is_none().then(|| self.progress.begin());
        Ok(Permit { _slot: slot, room })
    }

    /// The memory that a request is charged for, including the likely size of its answer.
    pub fn expected_bytes(&self, request: &Request) -> u64 {
        let answer = if request.operation.is_write() { 0 } else { self.read_bytes.load(Ordering::Relaxed) };
        OVERHEAD_BYTES + request.weight() as u64 + answer
    }

    /// Records the size of a read's result.
    pub fn on_read(&self, bytes: u64) {
        // A race may lose a sample, which is harmless in an average.
        let average = self.read_bytes.load(Ordering::Relaxed);
        self.read_bytes.store((average * (READS - 1) + bytes).div_ceil(READS), Ordering::Relaxed);
    }

    /// The number of permits in use.
    pub fn taken(&self) -> u32 {
        self.taken.load(Ordering::Relaxed)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn slot(self: &Arc<Self>) -> Option<CountedCall> {
        let one_more = |taken: u32| (taken < self.limit).then_some(taken + 1);
        let taken = self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        taken.is_ok().then(|| CountedCall { of: self.clone(), generation: None })
    }

    /// One call always fits: an object may be larger than the limit.
    fn room(self: &Arc<Self>, bytes: u64) -> Option<Room> {
        let more = |held: u64| Some(held.saturating_add(bytes)).filter(|all| held == 0 || *all <= self.bytes_max);
        let held = self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
        held.is_ok().then(|| Room { of: self.clone(), bytes })
    }
}

impl Permit {
    /// Releases the permit but keeps its memory reservation.
    pub fn answered(self) -> Room {
        self.room
    }
}

impl Room {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        self.of.taken.fetch_sub(1, Ordering::Relaxed);
        self.generation.inspect(|generation| self.of.progress.end(*generation));
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.of.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// What a request adds to its timeout, for transferring and applying its data.
pub(crate) fn extra_time(request: &Request) -> Duration {
    const NEGLIGIBLE_BYTES: usize = 64 << 10;
    match request.weight() {
        ..NEGLIGIBLE_BYTES => Duration::ZERO,
        bytes => Duration::from_secs_f64(bytes as f64 / SLOWEST_BYTES_PER_S).min(EXTRA_TIME_MAX),
    }
}

/// The error for a request that was refused because of `limit`.
pub fn overloaded(limit: &str) -> Failure {
    Failure::Overloaded { limit: limit.into(), retry_after_ms: RETRY_AFTER_MS }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kv_core::key::Key;
    use kv_core::request::{Operation, Options};

    use super::*;

    fn put(bytes: usize) -> Request {
        let (key, value) = (Key::bare("k"), Bytes::from(vec![0; bytes]));
        let operation = Operation::Put { key, value, metadata: None, context: None, ttl_ms: None, blind: None };
        Request { operation, options: Options::default() }
    }

    fn get() -> Request {
        Request { operation: Operation::Get { key: Key::bare("k") }, options: Options::default() }
    }

    fn refused(result: Result<Permit, Failure>) -> String {
        match result {
            Err(Failure::Overloaded { limit, retry_after_ms: 1.. }) => limit,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_dropped_permit_is_released() {
        let admission = Admission::new(1);
        let permit = admission.admit().unwrap();
        assert!(admission.admit().is_none());
        drop(permit);
        assert!(admission.admit().is_some());
        assert_eq!(admission.taken(), 0);
    }

    #[test]
    fn both_the_byte_and_the_count_limit_apply() {
        let limits = NodeLimits { calls_in_flight_max: 3, calls_bytes_max: 10_000, ..NodeLimits::default() };
        let admission = Admission::of_calls(&limits);
        let large = admission.admit_call(&put(20_000)).expect("alone, anything fits");
        assert_eq!(refused(admission.admit_call(&get())), "limits.calls_bytes_max");
        let room = large.answered();
        assert_eq!((admission.taken(), admission.bytes()), (0, room.bytes()));
        drop(room);
        let small: Vec<_> = (0..3).map(|_| admission.admit_call(&put(1)).unwrap()).collect();
        assert_eq!(refused(admission.admit_call(&put(1))), "limits.calls_in_flight_max");
        drop(small);
        assert_eq!((admission.taken(), admission.bytes()), (0, 0));
    }

    #[test]
    fn a_read_is_charged_the_average_result_size() {
        let limits = NodeLimits { calls_bytes_max: 10_000, ..NodeLimits::default() };
        let admission = Admission::of_calls(&limits);
        (0..1_000).for_each(|_| admission.on_read(4_000));
        let two = (admission.admit_call(&get()).unwrap(), admission.admit_call(&get()).unwrap());
        assert_eq!(refused(admission.admit_call(&get())), "limits.calls_bytes_max");
        drop(two);
    }
}
