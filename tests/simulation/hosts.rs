//! Network partitions between simulated hosts.

pub type Pair = (String, String);

/// Partitions every host in `left` from every host in `right`. Returns the pairs to pass to [`repair`].
pub fn cut(sim: &mut turmoil::Sim, left: &[String], right: &[String]) -> Vec<Pair> {
    let pairs: Vec<Pair> = left.iter().flat_map(|a| right.iter().map(move |b| (a.clone(), b.clone()))).collect();
    pairs.iter().for_each(|(a, b)| sim.partition(a.as_str(), b.as_str()));
    pairs
}

pub fn repair(sim: &mut turmoil::Sim, cut: &[Pair]) {
    cut.iter().for_each(|(a, b)| sim.repair(a.as_str(), b.as_str()));
}

/// All unordered pairs of hosts.
pub fn pairs(names: &[String]) -> impl Iterator<Item = (&String, &String)> {
    names.iter().enumerate().flat_map(|(i, a)| names[i + 1..].iter().map(move |b| (a, b)))
}

/// Splits off the host at index `one` from the rest.
pub fn apart_from(mut names: Vec<String>, one: usize) -> (String, Vec<String>) {
    (names.remove(one), names)
}
