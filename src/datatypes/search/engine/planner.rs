//! Finds the candidates of a query in the postings.
//!
//! The index has no histograms. An intersection reads each of its conditions up to a limit, which grows until one of
//! them ends. It therefore costs a small multiple of its most selective condition.

use bytes::Bytes;
use foldhash::HashMap;
use kv_core::allowance;

use super::Search;
use super::reader::{ENTRIES_PER_LOOKUP, Scan};
use crate::Result;
use crate::entries::{self, POSTING_SUFFIX_BYTES, TERM_BYTES_MAX, encode_number, field_key, last_u64, truncate};
use crate::query::Node;
use crate::text::{Pattern, PatternKind};

const FIRST_LIMIT: usize = 15;
const LIMIT_GROWTH: usize = 5;
const NAMES_MAX: usize = 256;
/// The kind and the field.
const FIELD_PREFIX_BYTES: usize = 2;

pub struct Candidates {
    /// In order. `None` for all documents.
    pub ids: Option<Vec<u64>>,
    /// Whether all of them match, and the user may read them.
    pub is_exact: bool,
    /// Some names from the postings, which save reading the records.
    pub names: HashMap<u64, Bytes>,
}

#[derive(Default)]
struct Found {
    ids: Vec<u64>,
    needs_check: bool,
    /// The number of postings that were read.
    cost: usize,
}

struct Planner<'s, 'a> {
    search: &'s mut Search<'a>,
    names: HashMap<u64, Bytes>,
    /// With more postings than this, the search reads all records instead.
    limit_max: usize,
    is_narrowing: bool,
}

impl Search<'_> {
    /// If that takes more than `postings_max` postings, all documents are candidates.
    pub(super) fn candidates(&mut self, postings_max: usize) -> Result<Candidates> {
        let root = &Plan::of(&self.query.root);
        let limit_max = postings_max.min(self.scope.bytes_max / size_of::<u64>() / 2);
        let mut planner = Planner { search: self, names: HashMap::default(), limit_max, is_narrowing: false };
        let found = planner.find_in_rounds(root)?;
        let names = planner.names;
        let reads_all = self.scope.readable.is_none();
        let Some(Found { mut ids, needs_check, .. }) = found else {
            return Ok(Candidates { ids: None, is_exact: root.is_everything && reads_all, names });
        };
        ids.retain(|id| !self.outdated.contains(id));
        Ok(Candidates { ids: Some(ids), is_exact: !needs_check && reads_all, names })
    }
}

/// A node with what its form shows. That is worked out once, because each level of each round asks for it.
struct Plan<'a> {
    node: &'a Node,
    children: Vec<Plan<'a>>,
    /// Whether every match is in some of the node's postings.
    has_postings: bool,
    /// Whether the planner chooses among the conditions of an intersection.
    has_choice: bool,
    is_everything: bool,
}

impl Plan<'_> {
    fn of(node: &Node) -> Plan<'_> {
        let children = match node {
            Node::And(children) | Node::Or(children) => children.iter().map(Plan::of).collect(),
            Node::Not(child) | Node::Weighted(child, _) | Node::Close(child, _) => vec![Plan::of(child)],
            _ => vec![],
        };
        let has_postings = match node {
            Node::And(_) => children.iter().any(|child| child.has_postings),
            Node::Or(_) | Node::Weighted(..) | Node::Close(..) => children.iter().all(|child| child.has_postings),
            Node::Not(_) | Node::Optional(_) | Node::Present(_) => false,
            _ => true,
        };
        let has_choice = match node {
            Node::And(_) => true,
            Node::Or(_) | Node::Weighted(..) | Node::Close(..) => children.iter().any(|child| child.has_choice),
            _ => false,
        };
        let is_everything = match node {
            Node::And(_) | Node::Weighted(..) => children.iter().all(|child| child.is_everything),
            other => matches!(other, Node::Optional(_)),
        };
        Plan { node, children, has_postings, has_choice, is_everything }
    }
}

impl Planner<'_, '_> {
    fn find_in_rounds(&mut self, root: &Plan) -> Result<Option<Found>> {
        if !root.has_postings {
            return Ok(None);
        }
        let mut limit = if root.has_choice { FIRST_LIMIT } else { self.limit_max };
        loop {
            let found = self.find(root, limit)?;
            if found.is_some() || limit >= self.limit_max {
                return Ok(found);
            }
            limit = self.limit_max.min(LIMIT_GROWTH * limit);
        }
    }

    /// `None` if that takes more than `limit` postings.
    fn find(&mut self, plan: &Plan, limit: usize) -> Result<Option<Found>> {
        let mut found = Found::default();
        self.add(plan, limit, &mut found)?;
        if found.cost > limit {
            return Ok(None);
        }
        allowance::spend_time(found.ids.len())?;
        found.ids.sort_unstable();
        found.ids.dedup();
        Ok(Some(found))
    }

    fn add(&mut self, plan: &Plan, limit: usize, found: &mut Found) -> Result<()> {
        let Some(room) = limit.checked_sub(found.cost) else { return Ok(()) };
        self.search.reader.source.spend(1)?;
        match plan.node {
            // The words of a `Close` node always need a check.
            Node::Or(_) | Node::Weighted(..) | Node::Close(..) => {
                plan.children.iter().try_for_each(|child| self.add(child, limit, found))?
            }
            Node::And(_) if let Some(mut common) = self.intersect(&plan.children, room)? => {
                found.ids.append(&mut common.ids);
                found.needs_check |= common.needs_check;
                found.cost += common.cost;
            }
            Node::And(_) | Node::Not(_) | Node::Optional(_) | Node::Present(_) => found.cost = limit + 1,
            Node::Words(terms) => {
                let expansions = self.search.vocabulary.expansions[terms.clone()].iter();
                let rarest = expansions.min_by_key(|expansion| expansion.cost).expect("a phrase has a word");
                if rarest.cost > room {
                    found.cost = limit + 1;
                    return Ok(());
                }
                found.needs_check = true;
                for word in rarest.words.clone() {
                    self.read(Scan::new([&[entries::TEXT], &word[..], &[0]].concat()), limit, found, &|_| Some(true))?;
                }
            }
            Node::Tags(field, whole, patterns) => {
                for tag in whole.iter().map(|tag| truncate(tag)) {
                    let scan = Scan::new(field_key(entries::VALUE, *field, &[tag, &[0]].concat()));
                    self.read(scan, limit, found, &|term| Some(term == tag))?;
                }
                patterns.iter().try_for_each(|pattern| self.read_pattern(*field, pattern, limit, found))?;
            }
            Node::Range(field, range) => {
                self.read_range(*field, [*range.start(), *range.end()], limit, found, &|_| true)?
            }
            Node::Circle(field, circle) => {
                self.read_range(*field, circle.latitudes(), limit, found, &|point| circle.contains(point))?;
            }
            Node::Missing(field) => {
                self.read(Scan::new(field_key(entries::MISSING, *field, b"")), limit, found, &|_| Some(true))?;
            }
            Node::Near(clause, radius) => {
                // Comparing all vectors costs as much as checking this many candidates.
                let cost = self.search.reader.statistics()?.documents as usize / (4 * ENTRIES_PER_LOOKUP);
                found.cost += cost;
                if cost <= room {
                    self.search.compare(&self.search.query.vectors[*clause], None, &mut |id, distance| {
                        if distance <= *radius && found.cost <= limit {
                            found.ids.push(id);
                            found.cost += 1;
                        }
                    })?;
                }
            }
        }
        Ok(())
    }

    fn intersect(&mut self, children: &[Plan], limit: usize) -> Result<Option<Found>> {
        for first in children.iter().filter(|child| child.has_postings) {
            let Some(mut found) = self.find(first, limit)? else { continue };
            for other in children.iter().filter(|other| !std::ptr::eq(*other, first) && !other.is_everything) {
                self.narrow(&mut found, other)?;
            }
            return Ok(Some(found));
        }
        Ok(None)
    }

    /// Applies another condition's postings, if they are cheaper to read than the candidates' records.
    fn narrow(&mut self, found: &mut Found, plan: &Plan) -> Result<()> {
        let is_negated = matches!(plan.node, Node::Not(_));
        let plan = if is_negated { &plan.children[0] } else { plan };
        let mut other = None;
        // Nested intersections would multiply the limit at each level.
        if found.ids.len() > FIRST_LIMIT && plan.has_postings && !self.is_narrowing {
            self.is_narrowing = true;
            other = self.find(plan, self.limit_max.min(ENTRIES_PER_LOOKUP / 2 * found.ids.len()))?;
            self.is_narrowing = false;
        }
        found.needs_check |= other.as_ref().is_none_or(|other| other.needs_check);
        if let Some(other) = other.filter(|other| !(is_negated && other.needs_check)) {
            allowance::spend_time(found.ids.len())?;
            found.ids.retain(|id| other.ids.binary_search(id).is_ok() != is_negated);
        }
        Ok(())
    }

    fn read_pattern(&mut self, field: usize, pattern: &Pattern, limit: usize, found: &mut Found) -> Result<()> {
        let analyzer = &self.search.scope.schema.analyzer;
        let prefix = if pattern.kind == PatternKind::Prefix { truncate(&pattern.text) } else { b"" };
        let accepts = |term: &[u8]| Some(term.len() == TERM_BYTES_MAX || pattern.matches(term, analyzer));
        self.read(Scan::new(field_key(entries::VALUE, field, prefix)), limit, found, &accepts)
    }

    fn read_range(
        &mut self,
        field: usize,
        [low, high]: [f64; 2],
        limit: usize,
        found: &mut Found,
        accepts: &dyn Fn(&[u8]) -> bool,
    ) -> Result<()> {
        let key = |number| field_key(entries::VALUE, field, &encode_number(number));
        let scan = Scan::between(key(low), &key(high));
        self.read(scan, limit, found, &|term| (entries::decode_number(term) <= high).then(|| accepts(term)))
    }

    /// `accepts` gets the term of each posting, and returns `None` at the end of the range.
    fn read(
        &mut self,
        mut scan: Scan,
        limit: usize,
        found: &mut Found,
        accepts: &dyn Fn(&[u8]) -> Option<bool>,
    ) -> Result<()> {
        // An empty range must count too, or each round would repeat all of a long list of tags.
        found.cost += 1;
        while found.cost <= limit
            && let Some((key, name)) = scan.next(&mut self.search.reader)?
        {
            let term = &key[FIELD_PREFIX_BYTES..key.len() - POSTING_SUFFIX_BYTES];
            let Some(is_accepted) = accepts(term) else { break };
            found.cost += 1;
            if is_accepted {
                found.ids.push(last_u64(&key));
                found.needs_check |= term.len() == TERM_BYTES_MAX;
                if self.names.len() < NAMES_MAX && !name.is_empty() {
                    self.names.insert(last_u64(&key), Bytes::copy_from_slice(&name));
                }
            }
        }
        Ok(())
    }
}
