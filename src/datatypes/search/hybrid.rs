//! `FT.HYBRID`: a text query and a vector query on the same state of each shard, and the fusion of their best rows.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::aggregate::Pipeline;
use crate::arguments::{Arguments, property};
use crate::matches::{Cell, KEY_PROPERTY, Matches, Order, Row, SCORE_PROPERTY, round_for_reply};
use crate::request::{Column, Request, Scorer};
use crate::{Result, invalid, quote, unsupported};

const DISTANCE: &str = "vector_distance";
const COMBINED_SCORE: &str = "__combined_score";
/// Passes the vector to the vector query.
const VECTOR_PARAMETER: &str = "__vector";
const DEFAULT_NEIGHBOURS: usize = 10;
const DEFAULT_ROWS: usize = 10;

pub(crate) struct Hybrid {
    pub text: Request,
    pub vector: Request,
    fusion: Fusion,
    aliases: Aliases,
}

struct Fusion {
    method: Method,
    /// The rows that each query contributes.
    window: usize,
}

enum Method {
    /// Reciprocal rank fusion (Cormack et al., SIGIR 2009).
    Ranks {
        constant: f64,
    },
    Linear {
        text_weight: f64,
        vector_weight: f64,
    },
}

/// From `YIELD_SCORE_AS`.
#[derive(Default)]
struct Aliases {
    text: Option<Bytes>,
    vector: Option<Bytes>,
    combined: Option<Bytes>,
}

impl Aliases {
    /// Whether the fusion computes the property.
    fn has(&self, name: &[u8]) -> bool {
        [SCORE_PROPERTY, COMBINED_SCORE, DISTANCE].iter().any(|own| own.as_bytes() == name)
            || [&self.text, &self.vector, &self.combined].iter().any(|own| own.as_deref() == Some(name))
    }
}

/// The arguments of `VSIM`.
struct Similarity {
    field: Bytes,
    vector: Bytes,
    neighbours: usize,
    radius: Option<f64>,
    ef_runtime: Option<usize>,
    filter: Bytes,
}

impl Request {
    /// `words` follow the index's name.
    pub fn hybrid(words: &[Bytes]) -> Result<Request> {
        let mut arguments = Arguments::new("FT.HYBRID", words);
        if !arguments.skip("SEARCH") {
            return arguments.expected("SEARCH");
        }
        let mut request = Request { count: usize::MAX, dialect: 2, ..Request::begin(&mut arguments)? };
        let mut aliases = Aliases::default();
        while !arguments.skip("VSIM") {
            match arguments.option().as_deref() {
                Some("SCORER") => request.scorer = Scorer::parse(&mut arguments)?,
                Some("YIELD_SCORE_AS") => aliases.text = Some(property(arguments.value()?)),
                Some(other) => return unsupported("for SEARCH, the option", other.as_bytes()),
                None => return invalid("FT.HYBRID needs VSIM after SEARCH"),
            }
        }
        let similarity = Similarity::parse(&mut arguments, &mut aliases.vector)?;
        let fusion = Fusion::parse(&mut arguments, &mut aliases.combined)?;

        let mut pipeline = Pipeline::default();
        let mut has_limit = false;
        while let Some(option) = arguments.option() {
            has_limit |= option == "LIMIT";
            match &*option {
                // It only allows any order, and the fusion has already sorted the rows.
                "NOSORT" => {}
                "WITHCURSOR" | "ADDSCORES" | "SLOP" | "INORDER" => {
                    return unsupported("for FT.HYBRID, the option", option.as_bytes());
                }
                _ => request.aggregation_option(&option, &mut arguments, &mut pipeline)?,
            }
        }
        if !has_limit {
            pipeline.limit(0, DEFAULT_ROWS);
        }
        if request.columns.is_empty() && !request.loads_all {
            let score = aliases.combined.clone().unwrap_or(SCORE_PROPERTY.into());
            request.columns = [KEY_PROPERTY.into(), score].map(Column::named).into();
        }
        request.set_pipeline(pipeline);

        // A shard cannot know which rows the fusion will keep, so both queries load their whole window.
        let text = Request { query: request.query.clone(), ..request.subquery(&aliases, fusion.window) };
        let vector = similarity.into_request(request.subquery(&aliases, fusion.window))?;
        request.hybrid = Some(Hybrid { text, vector, fusion, aliases }.into());
        Ok(request)
    }

    fn subquery(&self, aliases: &Aliases, window: usize) -> Request {
        Request {
            parameters: self.parameters.clone(),
            dialect: self.dialect,
            is_verbatim: self.is_verbatim,
            language: self.language.clone(),
            scorer: self.scorer,
            count: window,
            is_subquery: true,
            loads_all: self.loads_all,
            columns: self.columns.iter().filter(|column| !aliases.has(&column.source)).cloned().collect(),
            pipeline: self.pipeline.as_ref().map(Pipeline::without_steps),
            ..Request::default()
        }
    }
}

impl Similarity {
    fn parse(arguments: &mut Arguments, alias: &mut Option<Bytes>) -> Result<Similarity> {
        let field = property(arguments.value()?);
        let vector = arguments.value()?.clone();
        let mut similarity = Similarity {
            field,
            vector,
            neighbours: DEFAULT_NEIGHBOURS,
            radius: None,
            ef_runtime: None,
            filter: "*".into(),
        };
        let is_range = arguments.skip("RANGE");
        if is_range || arguments.skip("KNN") {
            let mut options = arguments.list()?;
            while let Some(option) = options.option() {
                match (&*option, is_range) {
                    ("K", false) => similarity.neighbours = options.count()?,
                    ("EF_RUNTIME", false) => similarity.ef_runtime = Some(options.count()?),
                    ("RADIUS", true) => similarity.radius = Some(options.weight()?),
                    // Every shard returns K rows, and a range is searched exactly.
                    ("SHARD_K_RATIO", false) | ("EPSILON", true) => _ = options.weight()?,
                    ("YIELD_SCORE_AS", _) => *alias = Some(property(options.value()?)),
                    _ => return unsupported("for VSIM, the option", option.as_bytes()),
                }
            }
        }
        if is_range && similarity.radius.is_none() {
            return invalid("the RANGE of VSIM needs a RADIUS");
        }
        if arguments.skip("FILTER") {
            similarity.filter = parse_filter(arguments)?;
        }
        if arguments.skip("YIELD_SCORE_AS") {
            *alias = Some(property(arguments.value()?));
        }
        Ok(similarity)
    }

    fn into_request(self, mut request: Request) -> Result<Request> {
        // Early clients pass the vector itself.
        let named = self.vector.strip_prefix(b"$").map(|name| (name, request.parameters.get(name)));
        let vector = match named {
            Some((_, Some(vector))) => vector.clone(),
            Some((name, None)) if name.iter().all(u8::is_ascii_graphic) => {
                return invalid(format!("No such parameter {}", quote(name)));
            }
            _ => self.vector,
        };
        request.parameters.insert(VECTOR_PARAMETER.into(), vector);
        let field = Vec::from_iter(self.field.iter().flat_map(|byte| [b'\\', *byte]));
        let (before, after) = match self.radius {
            Some(radius) => {
                request.sort_by = Some(DISTANCE.into());
                let range = format!(":[VECTOR_RANGE {radius} ${VECTOR_PARAMETER}]=>{{$YIELD_DISTANCE_AS: {DISTANCE}}}");
                ("@".into(), range)
            }
            None => {
                let effort = self.ef_runtime.map_or(String::new(), |effort| format!("EF_RUNTIME {effort}"));
                let count = self.neighbours.min(request.count);
                (format!("=>[KNN {count} @"), format!(" ${VECTOR_PARAMETER} {effort} AS {DISTANCE}]"))
            }
        };
        request.query = self.filter;
        request.vector_clause = [before.as_bytes(), &field, after.as_bytes()].concat().into();
        Ok(request)
    }
}

/// A count may precede the query. The options that follow it tune a search that KV does not have.
fn parse_filter(arguments: &mut Arguments) -> Result<Bytes> {
    if arguments.rest.first().is_some_and(|word| matches!(&word[..], b"1" | b"3" | b"5")) {
        arguments.value()?;
    }
    let filter = arguments.value()?.clone();
    Request::check_query(&filter)?;
    while arguments.skip("POLICY") || arguments.skip("BATCH_SIZE") {
        arguments.value()?;
    }
    Ok(filter)
}

impl Fusion {
    fn parse(arguments: &mut Arguments, alias: &mut Option<Bytes>) -> Result<Fusion> {
        let mut fusion = Fusion { method: Method::Ranks { constant: 60.0 }, window: 20 };
        if !arguments.skip("COMBINE") {
            return Ok(fusion);
        }
        match &*arguments.keyword()? {
            "RRF" => {}
            "LINEAR" => fusion.method = Method::Linear { text_weight: 0.3, vector_weight: 0.7 },
            other => return unsupported("the fusion method", other.as_bytes()),
        }
        let has_options = arguments.rest.first().is_some_and(|word| word.first().is_some_and(u8::is_ascii_digit));
        let mut options = if has_options { arguments.list()? } else { Arguments::new("COMBINE", &[]) };
        while let Some(option) = options.option() {
            match (&*option, &mut fusion.method) {
                ("WINDOW", _) => fusion.window = options.count()?,
                ("CONSTANT", Method::Ranks { constant: value })
                | ("ALPHA", Method::Linear { text_weight: value, .. })
                | ("BETA", Method::Linear { vector_weight: value, .. }) => *value = options.weight()?,
                ("YIELD_SCORE_AS", _) => *alias = Some(property(options.value()?)),
                _ => return unsupported("for COMBINE, the option", option.as_bytes()),
            }
        }
        if arguments.skip("YIELD_SCORE_AS") {
            *alias = Some(property(arguments.value()?));
        }
        Ok(fusion)
    }
}

/// A document that one of the queries has found, or both.
#[derive(Default)]
struct Fused {
    row: Row,
    text_score: Option<f64>,
    vector_score: Option<f64>,
    distance: Option<f64>,
    combined: f64,
}

impl Hybrid {
    /// The rows are in the order of their combined scores.
    pub fn fuse(&self, text: Matches, mut neighbours: Matches, columns: &[Column]) -> Matches {
        neighbours.select_page(0);
        let mut by_name = BTreeMap::<Bytes, Fused>::new();
        for (is_text, rows) in [(true, text.rows), (false, neighbours.rows)] {
            for (rank, mut row) in rows.into_iter().enumerate() {
                let fused = by_name.entry(row.name.clone()).or_default();
                fused.combined += match self.fusion.method {
                    Method::Ranks { constant } => 1.0 / (constant + 1.0 + rank as f64),
                    Method::Linear { text_weight, .. } if is_text => text_weight * row.score,
                    Method::Linear { vector_weight, .. } => vector_weight * row.score,
                };
                if is_text {
                    fused.text_score = Some(row.score);
                } else {
                    fused.vector_score = Some(row.score);
                    fused.distance = Some(row.distance);
                    row.fields.retain(|(name, _)| name != DISTANCE);
                }
                fused.row = row;
            }
        }
        let mut rows = Vec::from_iter(by_name.into_values().map(|fused| self.add_scores(fused, columns)));
        Order::Score.keep_first(&mut rows, usize::MAX);
        Matches { total: rows.len(), rows, ..Matches::default() }
    }

    fn add_scores(&self, fused: Fused, columns: &[Column]) -> Row {
        let mut row = Row { score: fused.combined, ..fused.row };
        let Aliases { text, vector, combined } = &self.aliases;
        let value_of = |source: &Bytes| match Some(source) {
            alias if alias == text.as_ref() => fused.text_score,
            alias if alias == vector.as_ref() => fused.vector_score,
            alias if alias != combined.as_ref() && source == DISTANCE => fused.distance,
            _ => Some(fused.combined),
        };
        let loaded = columns.iter().filter(|column| self.aliases.has(&column.source));
        let yielded = [text, vector, combined].into_iter().flatten().map(|alias| (alias, alias));
        for (source, name) in loaded.map(|column| (&column.source, &column.name)).chain(yielded) {
            if let Some(value) = value_of(source) {
                row.set(name, Cell::Number(round_for_reply(value)));
            }
        }
        row
    }
}
