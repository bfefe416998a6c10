use std::collections::BTreeMap;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use xxhash_rust::xxh3::xxh3_64;

use super::code::{self, Codes, Probe};
use super::directory::Directory;
use super::{Head, kernels, run_task};
use crate::fuzz::Sample;
use crate::vector_cache::FieldId;
use crate::{Request, Statistics, Target, entries};

const DIMENSIONS: usize = 48;
const PARTITION_SIZE: usize = 32;
const FIELD: FieldId = FieldId { index: 1, position: 0 };

fn random_vector(rng: &mut StdRng, dimensions: usize) -> Vec<f32> {
    (0..dimensions).map(|_| rng.random_range(-1.0..1.0)).collect()
}

fn blob(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|element| element.to_le_bytes()).collect()
}

/// An approximate index, and its vectors for an oracle.
struct Fixture {
    sample: Sample,
    metric: &'static str,
    vectors: BTreeMap<usize, Vec<f32>>,
    rng: StdRng,
}

impl Fixture {
    fn new(metric: &'static str) -> Fixture {
        let options = format!("TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC {metric} PARTITION_SIZE {PARTITION_SIZE}");
        let sample = Sample::empty(&format!("SCHEMA v VECTOR HNSW 8 {options} n NUMERIC"));
        Fixture { sample, metric, vectors: BTreeMap::new(), rng: StdRng::seed_from_u64(1) }
    }

    fn set(&mut self, position: usize, vector: Vec<f32>) {
        self.sample.set_fields(position, &[("v", &blob(&vector)), ("n", (position % 100).to_string().as_bytes())]);
        self.vectors.insert(position, vector);
    }

    fn delete(&mut self, position: usize) {
        self.sample.set_fields(position, &[]);
        self.vectors.remove(&position);
    }

    /// Returns whether there was a task.
    fn step(&mut self) -> bool {
        let Some(task) = self.sample.tasks.pop_first() else { return false };
        let target = Target { index: 1, schema: &self.sample.schema, vectors: &self.sample.vectors };
        let changes = run_task(&mut self.sample.entries, target, &task).unwrap();
        self.sample.apply(changes);
        true
    }

    fn settle(&mut self) {
        assert!((0..100_000).any(|_| !self.step()), "the tasks do not end");
    }

    fn near(&mut self, center: &[f32]) -> Vec<f32> {
        center.iter().map(|element| element + self.rng.random_range(-0.5..0.5)).collect()
    }

    /// Each run of 200 positions is a new cluster.
    fn fill(&mut self, positions: impl Iterator<Item = usize>) {
        let mut center = vec![];
        for (count, position) in positions.enumerate() {
            if count % 200 == 0 {
                center = random_vector(&mut self.rng, DIMENSIONS);
            }
            let vector = self.near(&center);
            self.set(position, vector);
            self.step();
        }
    }

    fn search(&mut self, filter: &str, count: usize, vector: &[f32]) -> Vec<usize> {
        let query = Bytes::from(format!("({filter})=>[KNN {count} @v $v]"));
        let options = ["NOCONTENT", "LIMIT", "0", "1000", "DIALECT", "2", "PARAMS", "2", "v"].map(Bytes::from);
        let request = Request::search(&[&[query], &options[..], &[blob(vector).into()]].concat()).unwrap();
        let rows = self.sample.run(&request).unwrap().rows;
        rows.iter().map(|row| str::from_utf8(&row.name).unwrap().parse().unwrap()).collect()
    }

    fn distance(&self, left: &[f32], right: &[f32]) -> f32 {
        let dot = |left: &[f32], right: &[f32]| left.iter().zip(right).map(|(left, right)| left * right).sum::<f32>();
        match self.metric {
            "L2" => left.iter().zip(right).map(|(left, right)| (left - right).powi(2)).sum(),
            "IP" => -dot(left, right),
            _ => -dot(left, right) / dot(right, right).sqrt(),
        }
    }

    /// For the documents whose number is below `percent`.
    fn recall(&mut self, percent: usize) -> f64 {
        let filter = if percent == 100 { "*".into() } else { format!("@n:[0 ({percent}]") };
        let mut hits = 0;
        for center in Vec::from_iter(self.vectors.values().step_by(self.vectors.len() / 20).take(20).cloned()) {
            let query = self.near(&center);
            let matching = self.vectors.iter().filter(|(position, _)| *position % 100 < percent);
            let mut ranked = Vec::from_iter(matching.map(|(position, own)| (self.distance(&query, own), *position)));
            ranked.sort_by(|left, right| left.0.total_cmp(&right.0));
            let found = self.search(&filter, 10, &query);
            assert!(found.len() == 10 && found.iter().all(|position| position % 100 < percent));
            hits += ranked[..10].iter().filter(|(_, position)| found.contains(position)).count();
        }
        hits as f64 / 200.0
    }

    fn partition_sizes(&mut self) -> Vec<u64> {
        let directory = Directory::read(&mut self.sample.entries, &self.sample.vectors, FIELD).unwrap();
        let heads = directory.partitions.iter().map(|partition| Head::read(&mut self.sample.entries, 0, partition.id));
        heads.map(|head| head.unwrap().unwrap().count).collect()
    }
}

#[test]
fn the_rotation_keeps_distances_and_its_stored_format() {
    let rng = &mut StdRng::seed_from_u64(1);
    for dimensions in [1, 64, 100, 384, 960] {
        let vector = random_vector(rng, dimensions);
        let rotated = code::rotate(vector.clone());
        let squared: f32 = vector.iter().map(|element| element * element).sum();
        assert!((kernels::dot(&rotated, &rotated) / squared - 1.0).abs() < 1e-4, "{dimensions}");
    }
    let vector = code::rotate((0..384).map(|position| (position % 7) as f32).collect());
    assert_eq!(xxh3_64(&code::encode(&vector, &[1.0; 384])), 1_326_022_340_866_945_177);
}

#[test]
fn every_cpu_computes_the_same() {
    let rng = &mut StdRng::seed_from_u64(3);
    let [left, right] = [(); 2].map(|()| random_vector(rng, 384));
    assert_eq!(kernels::dot(&left, &right), kernels::portable::sum::<false>(&left, &right));
    assert_eq!(kernels::squared_distance(&left, &right), kernels::portable::sum::<true>(&left, &right));
    let signs: [u64; 30] = rng.random();
    let planes: [[u64; kernels::PLANES]; 6] = rng.random();
    assert_eq!(kernels::disagreements(&signs, &planes), kernels::portable::disagreements(&signs, &planes));
}

#[test]
fn estimates_have_the_error_that_a_search_allows_for() {
    let rng = &mut StdRng::seed_from_u64(2);
    let [query, centroid] = [(); 2].map(|()| code::rotate(random_vector(rng, 384)));
    let mut codes = Codes::default();
    let mut vectors = vec![];
    for id in 0..2000 {
        let residual = code::rotate(random_vector(rng, 384));
        let vector = Vec::from_iter(residual.iter().zip(&centroid).map(|(own, center)| own + center));
        codes.push(id, &code::encode(vectors.push_mut(vector), &centroid));
    }
    let share_too_far = |probe: Probe, distance: &dyn Fn(&[f32]) -> f32, deviations| {
        let mut count = 0;
        probe.scan(&codes, deviations, |member, bound| {
            count += u32::from(bound > distance(&vectors[member.id as usize]))
        });
        f64::from(count) / 2000.0
    };
    // A normal distribution has these shares beyond its mean, and beyond one and two deviations.
    for (deviations, expected) in [(0.0, 0.5), (1.0, 0.159), (2.0, 0.023)] {
        let euclidean = |vector: &[f32]| kernels::squared_distance(&query, vector);
        let product = |vector: &[f32]| 1.0 - kernels::dot(&query, vector);
        for share in [
            share_too_far(Probe::euclidean(&query, &centroid), &euclidean, deviations),
            share_too_far(Probe::inner_product(&query, &centroid), &product, deviations),
        ] {
            assert!((share - expected).abs() < 0.01 + expected / 8.0, "{deviations}: {share}");
        }
    }
}

#[test]
fn recall_holds_with_filters_and_after_replacements() {
    for metric in ["L2", "COSINE", "IP"] {
        let mut fixture = Fixture::new(metric);
        fixture.fill(0..2400);
        fixture.fill((0..2400).step_by(2));
        for percent in [100, 50, 5, 1] {
            let recall = fixture.recall(percent);
            assert!(recall >= 0.95, "{metric}, {percent}%: {recall}");
        }
        fixture.settle();
        let sizes = fixture.partition_sizes();
        assert!(sizes.iter().sum::<u64>() == 2400 && sizes.len() < 2400 / 8, "{sizes:?}");
        assert!(sizes.iter().all(|size| *size <= 4 * PARTITION_SIZE as u64), "{sizes:?}");
    }
}

#[test]
fn every_state_of_the_tasks_finds_what_was_written_and_not_what_was_deleted() {
    let mut fixture = Fixture::new("L2");
    // The tasks start with one partition of all vectors.
    for position in 0..700 {
        let vector = random_vector(&mut fixture.rng, DIMENSIONS);
        fixture.set(position, vector);
    }
    for round in 0..300 {
        fixture.step();
        let position = fixture.rng.random_range(0..800);
        let old = fixture.vectors.get(&position).cloned();
        if round % 3 == 0 {
            fixture.delete(position);
            assert!(old.is_none_or(|old| !fixture.search("*", 10, &old).contains(&position)));
        } else {
            let vector = random_vector(&mut fixture.rng, DIMENSIONS);
            fixture.set(position, vector.clone());
            assert_eq!(fixture.search("*", 1, &vector), [position]);
        }
        assert_eq!(fixture.partition_sizes().iter().sum::<u64>(), fixture.vectors.len() as u64);
    }
    for position in 0..800 {
        fixture.delete(position);
        fixture.step();
    }
    fixture.settle();
    assert_eq!(Vec::from_iter(fixture.sample.entries.keys()), [entries::STATISTICS]);
    assert_eq!(Statistics::read(&mut fixture.sample.entries).unwrap().bytes, 0);
}

#[test]
fn equal_zero_and_huge_vectors_end_their_tasks_and_are_found() {
    let mut fixture = Fixture::new("L2");
    for position in 0..900 {
        let element = [0.0, 1.0, 1e18][position % 3];
        fixture.set(position, vec![element; DIMENSIONS]);
        fixture.settle();
    }
    assert!(fixture.partition_sizes().len() < 10);
    for (element, remainder) in [(0.0, 0), (0.1, 0), (0.9, 1), (1e18, 2)] {
        let found = fixture.search("*", 20, &[element; DIMENSIONS]);
        assert!(found.len() == 20 && found.iter().all(|position| position % 3 == remainder), "{element}: {found:?}");
    }
    // Only vectors without a code pass this filter.
    let huge = Vec::from_iter((0..100).map(|number| format!("@n:[{number}]"))).join("|");
    for position in (0..900).filter(|position| position % 3 != 2).skip(400) {
        fixture.delete(position);
    }
    assert_eq!(fixture.search(&huge, 500, &[0.5; DIMENSIONS]).len(), 500);
}

#[test]
fn a_search_reads_a_small_part_of_clustered_vectors() {
    let mut fixture = Fixture::new("L2");
    fixture.fill(0..6000);
    let center = fixture.vectors[&3000].clone();
    let query = fixture.near(&center);
    fixture.search("*", 10, &query);
    assert!(fixture.sample.reads < 6000 / 20, "{}", fixture.sample.reads);
}
