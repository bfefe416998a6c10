//! Vectors and their distances.
//!
//! An index keeps a vector *packed*: as little-endian `f64` for `FLOAT64` and `f32` otherwise, and scaled to length 1
//! for the cosine distance.

use std::ops::{Add, Mul, RangeInclusive, Sub};

use kv_json::decode_half;

use crate::arguments::Arguments;
use crate::{Result, invalid, unsupported};

const DIMENSIONS_MAX: usize = 32_768;
/// With more, the steps of a split would take too long.
const PARTITIONED_DIMENSIONS_MAX: usize = 4096;
const PARTITION_SIZE: usize = 1000;
const PARTITION_SIZES: RangeInclusive<usize> = 8..=4000;
/// Sums of products of vectors up to this squared length cannot overflow an `f32`.
const CODED_SQUARED_LENGTH_MAX: f32 = 1e30;
const BLOCK_BYTES: usize = 256 << 10;
const BLOCK_IDS_MAX: usize = 256;
/// The independent sums of a distance. Every CPU adds in the same order, so all replicas get the same result.
const LANES: usize = 32;

type Decode = fn(&[u8]) -> f64;

/// With the size of each.
const ELEMENTS: [(&str, usize, Decode); 6] = [
    ("FLOAT32", 4, |bytes| f32::from_le_bytes(std::array::from_fn(|at| bytes[at])).into()),
    ("FLOAT64", 8, |bytes| f64::from_le_bytes(std::array::from_fn(|at| bytes[at]))),
    ("FLOAT16", 2, |bytes| decode_half(u16::from_le_bytes([bytes[0], bytes[1]]))),
    ("BFLOAT16", 2, |bytes| f32::from_le_bytes([0, 0, bytes[0], bytes[1]]).into()),
    ("INT8", 1, |bytes| bytes[0].cast_signed().into()),
    ("UINT8", 1, |bytes| bytes[0].into()),
];
const METRICS: [(&str, Metric); 3] = [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    L2,
    InnerProduct,
    Cosine,
}

pub struct VectorType {
    pub dimensions: usize,
    pub element_name: &'static str,
    pub metric_name: &'static str,
    /// `M` and `EF_CONSTRUCTION` of an `HNSW` field, which only `FT.INFO` uses.
    pub graph: Option<[usize; 2]>,
    /// Whether the index has partitions for the field.
    pub is_partitioned: bool,
    pub(crate) partition_size: usize,
    /// The default of the queries, or zero.
    pub ef_runtime: usize,
    pub(crate) metric: Metric,
    element_bytes: usize,
    decode: Decode,
}

impl PartialEq for VectorType {
    fn eq(&self, other: &VectorType) -> bool {
        (self.dimensions, self.element_name, self.metric) == (other.dimensions, other.element_name, other.metric)
    }
}

impl VectorType {
    pub(crate) fn parse(arguments: &mut Arguments) -> Result<VectorType> {
        let mut graph = match &*arguments.keyword()? {
            "FLAT" => None,
            "HNSW" => Some([16, 200]),
            other => return unsupported("the vector algorithm", other.as_bytes()),
        };
        let mut options = arguments.list()?;
        let mut element = String::new();
        let mut metric = String::new();
        let mut dimensions = 0;
        let mut partition_size = None;
        let mut ef_runtime = 0;
        while let Some(option) = options.option() {
            match (&*option, &mut graph) {
                ("TYPE", _) => element = options.keyword()?,
                ("DISTANCE_METRIC", _) => metric = options.keyword()?,
                ("DIM", _) => dimensions = options.count()?,
                ("M", Some([value, _])) | ("EF_CONSTRUCTION", Some([_, value])) => *value = options.count()?,
                ("EF_RUNTIME", Some(_)) => ef_runtime = options.weight()? as usize,
                ("PARTITION_SIZE", Some(_)) => match options.count()? {
                    size if PARTITION_SIZES.contains(&size) => partition_size = Some(size),
                    _ => return options.expected(&format!("{} to {}", PARTITION_SIZES.start(), PARTITION_SIZES.end())),
                },
                ("INITIAL_CAP" | "BLOCK_SIZE", _) | ("EPSILON", Some(_)) => _ = options.weight()?,
                _ => return unsupported("the vector option", option.as_bytes()),
            }
        }
        if element.is_empty() || metric.is_empty() || !(1..=DIMENSIONS_MAX).contains(&dimensions) {
            return invalid(format!("a vector field needs TYPE, DISTANCE_METRIC and a DIM of 1 to {DIMENSIONS_MAX}"));
        }
        let Some((element_name, element_bytes, decode)) = ELEMENTS.into_iter().find(|known| known.0 == element) else {
            return unsupported("the vector type", element.as_bytes());
        };
        let Some((metric_name, metric)) = METRICS.into_iter().find(|known| known.0 == metric) else {
            return unsupported("the distance metric", metric.as_bytes());
        };
        Ok(VectorType {
            dimensions,
            element_name,
            metric_name,
            graph,
            is_partitioned: false,
            partition_size: partition_size.unwrap_or(PARTITION_SIZE),
            ef_runtime,
            metric,
            element_bytes,
            decode,
        })
    }

    pub(crate) fn can_be_partitioned(&self) -> bool {
        self.graph.is_some() && self.dimensions <= PARTITIONED_DIMENSIONS_MAX
    }

    /// `None` unless `packed` is one vector that can have a code.
    pub(crate) fn to_floats(&self, packed: &[u8]) -> Option<Vec<f32>> {
        if packed.len() != self.packed_bytes() {
            return None;
        }
        let floats: Vec<f32> = match self.is_double() {
            true => packed.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes) as f32).collect(),
            false => packed.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect(),
        };
        let squared_length: f32 = floats.iter().map(|element| element * element).sum();
        (squared_length <= CODED_SQUARED_LENGTH_MAX).then_some(floats)
    }

    /// A score that is 1 for equal vectors of length 1, and falls with the distance.
    pub(crate) fn similarity(&self, distance: f64) -> f64 {
        if self.metric == Metric::L2 { 1.0 / (1.0 + distance) } else { 1.0 - distance / 2.0 }
    }

    fn is_double(&self) -> bool {
        self.element_bytes == size_of::<f64>()
    }

    pub(crate) fn packed_bytes(&self) -> usize {
        self.dimensions * self.element_bytes.max(size_of::<f32>())
    }

    /// A block has the vectors of this many consecutive document IDs.
    pub(crate) fn block_ids(&self) -> u64 {
        (BLOCK_BYTES / self.packed_bytes()).clamp(1, BLOCK_IDS_MAX) as u64
    }

    /// To the precision of the distances.
    pub(crate) fn round(&self, number: f64) -> f64 {
        if self.is_double() { number } else { (number as f32).into() }
    }

    pub(crate) fn pack_blob(&self, blob: &[u8]) -> Result<Vec<u8>> {
        let expected = self.dimensions * self.element_bytes;
        if blob.len() != expected {
            let size = blob.len();
            return invalid(format!("vector blob size ({size}) does not match index's expected size ({expected})"));
        }
        self.pack(&Vec::from_iter(blob.chunks(self.element_bytes).map(self.decode)))
    }

    pub(crate) fn pack(&self, numbers: &[f64]) -> Result<Vec<u8>> {
        let numbers = numbers.iter().map(|number| self.round(*number));
        if numbers.len() != self.dimensions || !numbers.clone().all(f64::is_finite) {
            return invalid(format!("a vector must have {} finite numbers", self.dimensions));
        }
        let length = numbers.clone().map(|number| number * number).sum::<f64>().sqrt();
        let divisor = if self.metric == Metric::Cosine && length > 0.0 { length } else { 1.0 };
        Ok(match self.is_double() {
            true => numbers.flat_map(|number| (number / divisor).to_le_bytes()).collect(),
            false => numbers.flat_map(|number| ((number / divisor) as f32).to_le_bytes()).collect(),
        })
    }

    /// From `query` to the nearest of one or more `vectors`.
    pub(crate) fn distance(&self, query: &[u8], vectors: &[u8]) -> f64 {
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") {
            // SAFETY: the CPU has the instructions that the function is compiled for.
            return unsafe { self.distance_with_avx2(query, vectors) };
        }
        self.portable_distance(query, vectors)
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx2")]
    fn distance_with_avx2(&self, query: &[u8], vectors: &[u8]) -> f64 {
        use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        const CACHE_LINE_BYTES: usize = 64;
        const PAGE_BYTES: usize = 4096;
        // The next vectors of a block follow, and the CPU's own prefetcher stops at the end of each page.
        for at in (0..vectors.len()).step_by(CACHE_LINE_BYTES) {
            _mm_prefetch::<_MM_HINT_T1>(vectors.as_ptr().wrapping_add(at + PAGE_BYTES).cast());
        }
        self.portable_distance(query, vectors)
    }

    #[inline(always)]
    pub(crate) fn portable_distance(&self, query: &[u8], vectors: &[u8]) -> f64 {
        let mut nearest = f64::INFINITY;
        for vector in vectors.chunks(query.len()) {
            let distance = match (self.metric, self.is_double()) {
                (Metric::L2, false) => sum(query, vector, f32::from_le_bytes, squared_difference).into(),
                (Metric::L2, true) => sum(query, vector, f64::from_le_bytes, squared_difference),
                (_, false) => (1.0 - sum(query, vector, f32::from_le_bytes, Mul::mul)).into(),
                (_, true) => 1.0 - sum(query, vector, f64::from_le_bytes, Mul::mul),
            };
            nearest = nearest.min(distance);
        }
        if self.metric == Metric::Cosine { nearest.clamp(0.0, 2.0) } else { nearest }
    }
}

#[inline(always)]
fn squared_difference<T: Copy + Sub<Output = T> + Mul<Output = T>>(left: T, right: T) -> T {
    (left - right) * (left - right)
}

#[inline(always)]
fn sum<T: Copy + Default + Add<Output = T>, const N: usize>(
    left: &[u8],
    right: &[u8],
    decode: impl Fn([u8; N]) -> T,
    term: impl Fn(T, T) -> T,
) -> T {
    let (left, left_rest) = left.as_chunks().0.as_chunks::<LANES>();
    let (right, right_rest) = right.as_chunks().0.as_chunks::<LANES>();
    let mut sums = [T::default(); LANES];
    for (left, right) in left.iter().zip(right) {
        for lane in 0..LANES {
            sums[lane] = sums[lane] + term(decode(left[lane]), decode(right[lane]));
        }
    }
    let rest = left_rest.iter().zip(right_rest).map(|(left, right)| term(decode(*left), decode(*right)));
    rest.fold(sums.into_iter().fold(T::default(), T::add), T::add)
}
