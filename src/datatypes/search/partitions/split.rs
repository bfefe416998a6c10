//! Chooses the centroids of a split, by k-means with two clusters.

use kv_core::allowance;
use kv_core::collection::PageResult;

use super::kernels::{ELEMENTS_PER_WORK_UNIT, squared_distance};

const ATTEMPTS: usize = 4;
const ITERATIONS: usize = 6;
/// Each centroid must be the nearer one for this fraction of the sample. Otherwise a partition with a few outliers
/// would be split again and again.
const SMALLER_SIDE_DIVISOR: usize = 8;

/// `None` if the sample cannot be divided, as when most of its vectors are equal.
pub fn two_centroids(sample: &[Vec<f32>]) -> PageResult<Option<[Vec<f32>; 2]>> {
    for attempt in 0..ATTEMPTS {
        // The sample is in the order of arrival, so distant positions are the most likely to differ.
        let first = attempt * sample.len() / (2 * ATTEMPTS);
        let mut centroids = [sample[first].clone(), sample[sample.len() - 1 - first].clone()];
        let mut balanced = None;
        for iteration in 0..ITERATIONS {
            allowance::spend(4 * sample.len() * sample[0].len().div_ceil(ELEMENTS_PER_WORK_UNIT))?;
            let (means, counts) = assign(sample, &centroids);
            if counts.contains(&0) {
                break;
            }
            // The first centroids are members of the sample, and would leave large residuals.
            if iteration > 0 && counts.iter().all(|count| *count >= sample.len() / SMALLER_SIDE_DIVISOR) {
                balanced = Some(centroids);
            }
            centroids = means;
        }
        if balanced.is_some() {
            return Ok(balanced);
        }
    }
    Ok(None)
}

/// The squared distance from the nearer centroid that a fifth of the sample exceeds.
pub fn outlier_distance(sample: &[Vec<f32>], [one, other]: &[Vec<f32>; 2]) -> f32 {
    let distance = |vector: &Vec<f32>| squared_distance(vector, one).min(squared_distance(vector, other));
    let mut distances = Vec::from_iter(sample.iter().map(distance));
    *distances.select_nth_unstable_by(sample.len() * 4 / 5, f32::total_cmp).1
}

/// The mean and the number of the vectors that are nearer to each centroid.
fn assign(sample: &[Vec<f32>], centroids: &[Vec<f32>; 2]) -> ([Vec<f32>; 2], [usize; 2]) {
    let mut sums = centroids.each_ref().map(|centroid| vec![0.0; centroid.len()]);
    let mut counts = [0; 2];
    for vector in sample {
        let side = usize::from(squared_distance(vector, &centroids[1]) < squared_distance(vector, &centroids[0]));
        counts[side] += 1;
        for (sum, element) in sums[side].iter_mut().zip(vector) {
            *sum += element;
        }
    }
    for (sum, count) in sums.iter_mut().zip(counts) {
        for element in sum {
            *element /= count as f32;
        }
    }
    (sums, counts)
}
