//! Expands the terms of a query to the words of the index, and scores their occurrences.

use std::collections::BTreeSet;

use foldhash::HashMap;

use super::Scope;
use super::reader::{Reader, Scan};
use crate::document::Record;
use crate::entries::{self, TERM_BYTES_MAX, first_u64, key, truncate};
use crate::query::Query;
use crate::request::Scorer;
use crate::schema::{FieldType, Flag};
use crate::text::{Pattern, PatternKind};
use crate::{Result, check_size, invalid, quote};

/// For all terms of a query.
const EXPANSIONS_MAX: usize = 50_000;
/// The cut words that the patterns of a query expand to. With more, the search checks all documents instead.
const CUT_WORDS_MAX: usize = 1000;
/// The work units of comparing a word with a pattern.
const PATTERN_COST: usize = 16;
const BM25_K1: f64 = 1.2;
const BM25_B: f64 = 0.75;

#[derive(Default)]
pub struct Expansion {
    pub words: Vec<Vec<u8>>,
    /// The number of postings that a search for the term must read. `usize::MAX` if `words` is incomplete.
    pub cost: usize,
    /// Those of the words that are known to match.
    postings: usize,
}

#[derive(Default)]
pub struct Vocabulary {
    /// One for each term.
    pub expansions: Vec<Expansion>,
    terms_by_word: HashMap<Vec<u8>, Vec<usize>>,
    size: usize,
    cut_words: usize,
    /// Zero for a user who may not read the whole index, whose scores must not reveal the other documents.
    documents: f64,
    mean_length: Option<f64>,
}

/// Where the terms are in one document.
#[derive(Default)]
pub struct Occurrences {
    /// A term, a field and a position, in order.
    places: Vec<[usize; 3]>,
    /// Each field with words, and the position of its last one, in order.
    field_lengths: Vec<(usize, usize)>,
    /// What the scorer divides frequencies by.
    length: f64,
}

impl Occurrences {
    pub fn of(&self, term: usize) -> &[[usize; 3]] {
        let rest = &self.places[self.places.partition_point(|place| place[0] < term)..];
        &rest[..rest.partition_point(|place| place[0] == term)]
    }

    pub fn position_in_document(&self, field: usize, at: usize) -> usize {
        at + self.field_lengths.iter().take_while(|(other, _)| *other < field).map(|(_, length)| length).sum::<usize>()
    }

    /// The places at which the phrase begins.
    pub fn of_phrase(&self, terms: &std::ops::Range<usize>) -> impl Iterator<Item = &[usize; 3]> {
        self.of(terms.start).iter().filter(|[first, field, at]| {
            (1..terms.len()).all(|next| self.places.binary_search(&[first + next, *field, at + next]).is_ok())
        })
    }
}

impl Vocabulary {
    pub fn expand(query: &Query, scope: Scope, reader: &mut Reader) -> Result<Vocabulary> {
        let mut vocabulary = Vocabulary::default();
        for term in &query.terms {
            vocabulary.expansions.push(Expansion::default());
            vocabulary.expand_last(&term.pattern, scope, reader)?;
        }
        if !query.terms.is_empty() && scope.readable.is_none() {
            let statistics = reader.statistics()?;
            vocabulary.documents = statistics.documents as f64;
            vocabulary.mean_length = (statistics.words > 0).then(|| statistics.words as f64 / vocabulary.documents);
        }
        Ok(vocabulary)
    }

    fn expand_last(&mut self, pattern: &Pattern, scope: Scope, reader: &mut Reader) -> Result<()> {
        let analyzer = &scope.schema.analyzer;
        let mut words = BTreeSet::new();
        match &pattern.kind {
            PatternKind::Exact => _ = words.insert(truncate(&pattern.text).to_vec()),
            PatternKind::Stem(stem) => {
                words.extend(pattern.matches(stem, analyzer).then(|| stem.clone()));
                let prefix = entries::stem_key(stem, b"");
                let mut scan = Scan::new(prefix.clone());
                while let Some((key, _)) = scan.next(reader)? {
                    words.insert(key[prefix.len()..].into());
                }
            }
            kind => {
                let prefix = if *kind == PatternKind::Prefix { truncate(&pattern.text) } else { b"" };
                let mut scan = Scan::new(key(entries::WORD, prefix));
                while let Some((key, value)) = scan.next(reader)? {
                    let word = &key[1..];
                    reader.source.spend(pattern.cost(word))?;
                    if word.len() == TERM_BYTES_MAX && !matches!(kind, PatternKind::Fuzzy(_)) {
                        self.add_cut(word, &value);
                    } else if pattern.matches(word, analyzer) {
                        self.add(pattern, word, &value)?;
                    }
                }
            }
        }
        for word in words {
            if let Some(value) = reader.get(&key(entries::WORD, &word))? {
                self.add(pattern, &word, &value)?;
            }
        }
        Ok(())
    }

    /// The index has only the start of a long word, so any pattern may match the rest.
    fn add_cut(&mut self, word: &[u8], value: &[u8]) {
        let expansion = self.expansions.last_mut().expect("a term is being expanded");
        self.cut_words += 1;
        if self.cut_words > CUT_WORDS_MAX {
            expansion.cost = usize::MAX;
            return;
        }
        expansion.words.push(word.into());
        expansion.cost += first_u64(value) as usize;
    }

    fn add(&mut self, pattern: &Pattern, word: &[u8], value: &[u8]) -> Result<()> {
        self.size += 1;
        if self.size > EXPANSIONS_MAX {
            let text = quote(&pattern.text);
            return invalid(format!(
                "the query expands to over {EXPANSIONS_MAX} words at {text}; use a longer pattern"
            ));
        }
        let term = self.expansions.len() - 1;
        let expansion = &mut self.expansions[term];
        let postings = first_u64(value) as usize;
        expansion.words.push(word.into());
        expansion.postings += postings;
        expansion.cost = expansion.cost.saturating_add(postings);
        self.terms_by_word.entry(word.into()).or_default().push(term);
        Ok(())
    }

    /// The score of a term in a document that has it.
    pub fn score(&self, term: usize, found: &Occurrences, scope: Scope, scorer: Scorer) -> f64 {
        let weight = |[_, field, _]: &[usize; 3]| match scope.schema.fields[*field].kind {
            FieldType::Text { weight } => weight,
            _ => 0.0,
        };
        let frequency: f64 = found.of(term).iter().map(weight).sum();
        let all = self.documents.max(1.0);
        let with_term = (self.expansions[term].postings as f64).clamp(1.0, all);
        match scorer {
            Scorer::Bm25 | Scorer::Bm25Tanh => {
                let rarity = ((all - with_term + 0.5) / (with_term + 0.5)).ln_1p();
                let length = self.mean_length.map_or(1.0, |mean| found.length / mean);
                rarity * frequency * (BM25_K1 + 1.0) / (frequency + BM25_K1 * (1.0 - BM25_B + BM25_B * length))
            }
            Scorer::TfIdf | Scorer::TfIdfByLength => {
                (1.0 + (all + 1.0) / with_term).log2().floor() * frequency / found.length
            }
            Scorer::DisMax | Scorer::DocumentScore => frequency,
        }
    }
}

impl super::Search<'_> {
    pub(super) fn occurrences(&mut self, record: Record, is_indexed: bool) -> Result<Occurrences> {
        let mut found = Occurrences::default();
        let terms = &self.query.terms;
        let schema = self.scope.schema;
        if terms.is_empty() {
            return Ok(found);
        }
        let mut counts = HashMap::default();
        for (field, at, word) in record.words(schema) {
            match found.field_lengths.last_mut() {
                Some((last, length)) if *last == field => *length = at,
                _ => found.field_lengths.push((field, at)),
            }
            found.length = match self.request.scorer {
                Scorer::TfIdf => found.length.max(*counts.entry(word).and_modify(|count| *count += 1.0).or_insert(1.0)),
                _ => found.length + 1.0,
            };
            let matching = if is_indexed && word.len() < TERM_BYTES_MAX {
                let Some(known) = self.vocabulary.terms_by_word.get(word) else { continue };
                known
            } else {
                self.reader.source.spend(terms.iter().map(|term| PATTERN_COST + term.pattern.cost(word)).sum())?;
                &Vec::from_iter((0..terms.len()).filter(|term| terms[*term].pattern.matches(word, &schema.analyzer)))
            };
            self.reader.source.spend(matching.len())?;
            for term in matching.iter().filter(|term| terms[**term].fields.contains(&field)) {
                let pattern = &terms[*term].pattern;
                let is_stemmed = matches!(pattern.kind, PatternKind::Stem(_)) && pattern.text != word;
                if !(is_stemmed && schema.fields[field].has(Flag::NoStem)) {
                    found.places.push([*term, field, at]);
                }
            }
            check_size(size_of_val(&found.places[..]), self.scope.bytes_max)?;
        }
        found.places.sort_unstable();
        Ok(found)
    }
}
