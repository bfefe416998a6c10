//! Checks `SLOP` and `INORDER` on the operands of an intersection. Operands without words, such as tags, do not count.

use std::ops::Range;

use super::words::Occurrences;
use crate::query::{Node, Proximity, Term};
use crate::{Meter, Result};

/// The positions of a word or a phrase. They continue from one field to the next, as in Redis.
type Span = Range<usize>;

pub fn is_close(
    intersection: &Node,
    proximity: Proximity,
    terms: &[Term],
    found: &Occurrences,
    meter: Meter,
) -> Result<bool> {
    let Node::And(children) = intersection else { return Ok(true) };
    let mut operands = vec![];
    for child in children {
        let mut spans = vec![];
        add_spans(child, terms, found, &mut spans, meter)?;
        spans.sort_unstable_by_key(|span| span.start);
        if !spans.is_empty() {
            operands.push(spans);
        }
    }
    if operands.len() < 2 {
        return Ok(true);
    }
    let slop = proximity.slop.unwrap_or(usize::MAX);
    if proximity.is_ordered { has_sequence(&operands, slop, meter) } else { has_window(&operands, slop, meter) }
}

fn add_spans(node: &Node, terms: &[Term], found: &Occurrences, spans: &mut Vec<Span>, meter: Meter) -> Result<()> {
    meter(1)?;
    match node {
        Node::And(children) | Node::Or(children) => {
            children.iter().try_for_each(|child| add_spans(child, terms, found, spans, meter))
        }
        Node::Weighted(child, _) | Node::Close(child, _) => add_spans(child, terms, found, spans, meter),
        Node::Words(phrase) => {
            meter(phrase.len() * found.of(phrase.start).len())?;
            let length = phrase.len() - 1 + terms[phrase.end - 1].positions;
            for [_, field, at] in found.of_phrase(phrase) {
                let start = found.position_in_document(*field, *at);
                spans.push(start..start + length);
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

fn has_sequence(operands: &[Vec<Span>], slop: usize, meter: Meter) -> Result<bool> {
    for first in &operands[0] {
        meter(operands.len())?;
        let mut end = first.end;
        let mut gaps = 0;
        for spans in &operands[1..] {
            // No later start can find one either.
            let Some(next) = spans.get(spans.partition_point(|span| span.start < end)) else { return Ok(false) };
            gaps += next.start - end;
            end = next.end;
        }
        if gaps <= slop {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Takes one span of each operand, and keeps replacing the earliest with that operand's next one.
fn has_window(operands: &[Vec<Span>], slop: usize, meter: Meter) -> Result<bool> {
    let mut remaining = Vec::from_iter(operands.iter().map(Vec::as_slice));
    loop {
        meter(operands.len())?;
        let end = remaining.iter().map(|spans| spans[0].end).max().unwrap_or(0);
        let covered: usize = remaining.iter().map(|spans| spans[0].end - spans[0].start).sum();
        let Some(earliest) = remaining.iter_mut().min_by_key(|spans| spans[0].start) else { return Ok(true) };
        if (end - earliest[0].start).saturating_sub(covered) <= slop {
            return Ok(true);
        }
        *earliest = &earliest[1..];
        if earliest.is_empty() {
            return Ok(false);
        }
    }
}
