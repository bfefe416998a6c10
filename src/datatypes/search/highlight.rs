//! `HIGHLIGHT` and `SUMMARIZE`. Both read the returned text itself, so they need no entries.

use std::ops::Range;

use bytes::Bytes;

use crate::arguments::{Arguments, property};
use crate::query::Term;
use crate::schema::{Flag, Schema};
use crate::text::{PatternKind, chinese};
use crate::{Meter, Result, check_size};

/// The work units of finding a word, and of comparing it with a term.
const WORD_COST: usize = 16;

pub struct Highlight {
    /// Empty for all.
    pub fields: Vec<Bytes>,
    tags: [Bytes; 2],
}

pub struct Summarize {
    /// Empty for all.
    pub fields: Vec<Bytes>,
    fragments: usize,
    /// The words of each fragment.
    length: usize,
    separator: Bytes,
}

fn parse_fields(arguments: &mut Arguments) -> Result<Vec<Bytes>> {
    Ok(if arguments.skip("FIELDS") { arguments.list()?.rest.iter().map(property).collect() } else { vec![] })
}

impl Highlight {
    pub fn parse(arguments: &mut Arguments) -> Result<Highlight> {
        let mut highlight = Highlight { fields: parse_fields(arguments)?, tags: ["<b>".into(), "</b>".into()] };
        if arguments.skip("TAGS") {
            highlight.tags = [arguments.value()?.clone(), arguments.value()?.clone()];
        }
        Ok(highlight)
    }
}

impl Summarize {
    pub fn parse(arguments: &mut Arguments) -> Result<Summarize> {
        let fields = parse_fields(arguments)?;
        let mut summarize = Summarize { fields, fragments: 3, length: 20, separator: "... ".into() };
        loop {
            if arguments.skip("FRAGS") {
                summarize.fragments = arguments.count()?;
            } else if arguments.skip("LEN") {
                summarize.length = arguments.count()?.max(1);
            } else if arguments.skip("SEPARATOR") {
                summarize.separator = arguments.value()?.clone();
            } else {
                return Ok(summarize);
            }
        }
    }

    /// The words of the fragments with the most hits, in the order of the text.
    fn fragments(&self, words: &[Word]) -> Vec<Range<usize>> {
        let hits = Vec::from_iter((0..words.len()).filter(|at| words[*at].hit.is_some()));
        let mut clusters = vec![];
        let mut rest = &hits[..];
        while let Some(first) = rest.first() {
            let (cluster, later) = rest.split_at(rest.partition_point(|at| at - first < self.length));
            clusters.push(cluster);
            rest = later;
        }
        clusters.sort_by_key(|cluster| std::cmp::Reverse(cluster.len()));
        clusters.truncate(self.fragments);
        clusters.sort_unstable();
        let mut fragments: Vec<Range<usize>> = vec![];
        for (position, cluster) in clusters.iter().enumerate() {
            let core = cluster[0]..cluster[cluster.len() - 1] + 1;
            let context = (self.length - core.len()) / 2;
            let earliest = fragments.last().map_or(0, |previous| previous.end);
            let latest = clusters.get(position + 1).map_or(words.len(), |next| next[0]);
            fragments.push(core.start.saturating_sub(context).max(earliest)..latest.min(core.end + context));
        }
        fragments
    }
}

struct Word {
    span: Range<usize>,
    /// The end of the part that matches a term.
    hit: Option<usize>,
}

/// What to do with one text field.
pub struct Formatter<'a> {
    pub schema: &'a Schema,
    pub field: usize,
    pub terms: &'a [Term],
    pub highlight: Option<&'a Highlight>,
    pub summarize: Option<&'a Summarize>,
    pub bytes_max: usize,
}

impl Formatter<'_> {
    pub fn format(&self, text: &[u8], meter: Meter) -> Result<Bytes> {
        let words = self.words(text, meter)?;
        let mut out = vec![];
        let Some(summarize) = self.summarize else {
            self.write(text, 0..text.len(), &words, &mut out)?;
            return Ok(out.into());
        };
        let span_of =
            |words: &[Word]| words.first().zip(words.last()).map(|(first, last)| first.span.start..last.span.end);
        let fragments = summarize.fragments(&words);
        if fragments.is_empty() {
            // A text without hits is represented by its start.
            let count = summarize.length.saturating_mul(summarize.fragments);
            let end = if count < words.len() { span_of(&words[..count]).unwrap_or_default().end } else { text.len() };
            self.write(text, 0..end, &[], &mut out)?;
        }
        for fragment in fragments {
            let words = &words[fragment];
            self.write(text, span_of(words).unwrap_or_default(), words, &mut out)?;
            out.extend_from_slice(&summarize.separator);
        }
        Ok(out.into())
    }

    fn words(&self, text: &[u8], meter: Meter) -> Result<Vec<Word>> {
        let analyzer = &self.schema.analyzer;
        let is_stemmed = !self.schema.fields[self.field].has(Flag::NoStem);
        meter(self.terms.len())?;
        let terms = self.terms.iter().filter(|term| !term.is_negated && term.fields.contains(&self.field));
        let patterns = Vec::from_iter(terms.map(|term| &term.pattern));
        let mut words = vec![];
        for token in analyzer.tokens(text) {
            meter(WORD_COST + patterns.iter().map(|pattern| WORD_COST + pattern.cost(&token.word)).sum::<usize>())?;
            let matching = patterns.iter().filter(|pattern| match pattern.kind {
                _ if analyzer.is_stop_word(&token.word) => false,
                PatternKind::Stem(_) if !is_stemmed => pattern.text == token.word,
                _ => pattern.matches(&token.word, analyzer),
            });
            // One Chinese character matches the pairs that it starts.
            let ends =
                matching.map(|pattern| match analyzer.is_chinese() && chinese::is_one_character(&pattern.text) {
                    true => token.span.end.min(token.span.start + pattern.text.len()),
                    false => token.span.end,
                });
            let hit = ends.max();
            words.push(Word { span: token.span, hit });
            check_size(size_of_val(&words[..]), self.bytes_max)?;
        }
        Ok(words)
    }

    /// Copies a `span` of the text, which has these `words`.
    fn write(&self, text: &[u8], span: Range<usize>, words: &[Word], out: &mut Vec<u8>) -> Result<()> {
        let mut written = span.start;
        let mut hits = words.iter().filter_map(|word| Some(word.span.start..word.hit?)).peekable();
        while let Some(Highlight { tags: [open, close], .. }) = self.highlight
            && let Some(mut hit) = hits.next()
        {
            // Pairs of Chinese characters overlap.
            while let Some(next) = hits.next_if(|next| next.start < hit.end) {
                hit.end = hit.end.max(next.end);
            }
            self.copy(&text[written..hit.start], out);
            written = hit.end;
            out.extend_from_slice(open);
            out.extend_from_slice(&text[hit]);
            out.extend_from_slice(close);
            check_size(out.len(), self.bytes_max)?;
        }
        self.copy(&text[written..span.end], out);
        check_size(out.len(), self.bytes_max)
    }

    /// A summary has one space for any run of white space.
    fn copy(&self, text: &[u8], out: &mut Vec<u8>) {
        if self.summarize.is_none() {
            return out.extend_from_slice(text);
        }
        for run in text.chunk_by(|one, next| one.is_ascii_whitespace() == next.is_ascii_whitespace()) {
            out.extend_from_slice(if run[0].is_ascii_whitespace() { b" " } else { run });
        }
    }
}
