//! The options of `FT.SEARCH` and `FT.AGGREGATE`. Reading them needs no schema.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::aggregate::Pipeline;
use crate::arguments::{Arguments, property};
use crate::highlight::{Highlight, Summarize};
use crate::hybrid::Hybrid;
use crate::query::Proximity;
use crate::{Result, invalid, quote, unsupported};

const ARGUMENTS_MAX: usize = 4096;
const QUERY_BYTES_MAX: usize = 1 << 20;
const CURSOR_IDLE_MS_MAX: usize = 300_000;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Scorer {
    #[default]
    Bm25,
    Bm25Tanh,
    TfIdf,
    TfIdfByLength,
    DisMax,
    DocumentScore,
}

impl Scorer {
    pub(crate) fn parse(arguments: &mut Arguments) -> Result<Scorer> {
        Ok(match &*arguments.keyword()? {
            "BM25STD" | "BM25" => Scorer::Bm25,
            "BM25STD.TANH" => Scorer::Bm25Tanh,
            "TFIDF" => Scorer::TfIdf,
            "TFIDF.DOCNORM" => Scorer::TfIdfByLength,
            "DISMAX" => Scorer::DisMax,
            "DOCSCORE" => Scorer::DocumentScore,
            other => return unsupported("the scorer", other.as_bytes()),
        })
    }
}

#[derive(Clone)]
pub(crate) struct Column {
    pub source: Bytes,
    pub name: Bytes,
    /// Whether only an expression names it. It must then be in the schema.
    pub is_implicit: bool,
}

#[derive(Clone, Copy)]
pub struct CursorOptions {
    pub count: usize,
    pub idle_ms: usize,
}

#[derive(Default)]
pub struct Request {
    pub has_scores: bool,
    /// Zero for the default.
    pub(crate) timeout_ms: usize,
    pub cursor: Option<CursorOptions>,
    pub(crate) query: Bytes,
    /// For `VSIM`, whose `FILTER` is the query: a `KNN` clause or a vector range, in the syntax of a query.
    pub(crate) vector_clause: Bytes,
    pub(crate) parameters: BTreeMap<Bytes, Bytes>,
    pub(crate) dialect: usize,
    pub(crate) is_verbatim: bool,
    pub(crate) language: Option<Bytes>,
    pub(crate) scorer: Scorer,
    pub(crate) text_fields: Vec<Bytes>,
    /// Each is a field, and what a query would have in brackets.
    pub(crate) filters: Vec<Vec<Bytes>>,
    /// From `INKEYS`.
    pub(crate) keys: Option<Vec<Bytes>>,
    pub(crate) proximity: Proximity,
    pub(crate) sort_by: Option<Bytes>,
    pub(crate) is_descending: bool,
    pub(crate) offset: usize,
    pub(crate) count: usize,
    pub(crate) loads_all: bool,
    pub(crate) columns: Vec<Column>,
    pub(crate) highlight: Option<Highlight>,
    pub(crate) summarize: Option<Summarize>,
    pub(crate) pipeline: Option<Pipeline>,
    pub(crate) hybrid: Option<Box<Hybrid>>,
    /// Whether this is one of the two queries of `FT.HYBRID`.
    pub(crate) is_subquery: bool,
    /// Whether the only column has all tags of its field.
    pub(crate) lists_tags: bool,
}

impl Request {
    /// `words` start with the query.
    pub fn search(words: &[Bytes]) -> Result<Request> {
        let mut arguments = Arguments::new("FT.SEARCH", words);
        let mut request = Request { count: 10, loads_all: true, ..Request::begin(&mut arguments)? };
        let mut has_content = true;
        while let Some(option) = arguments.option() {
            match &*option {
                "NOCONTENT" => has_content = false,
                "WITHSCORES" => request.has_scores = true,
                "INFIELDS" => request.text_fields = arguments.list()?.rest.into(),
                "INKEYS" => request.keys = Some(arguments.list()?.rest.into()),
                "HIGHLIGHT" => request.highlight = Some(Highlight::parse(&mut arguments)?),
                "SUMMARIZE" => request.summarize = Some(Summarize::parse(&mut arguments)?),
                "FILTER" => request.filters.push(arguments.take(3)?.into()),
                "GEOFILTER" => request.filters.push(arguments.take(5)?.into()),
                "RETURN" => {
                    request.loads_all = false;
                    request.columns.extend(Column::parse_list(arguments.list()?, Bytes::clone)?);
                }
                "SORTBY" if request.sort_by.is_some() => return invalid("Multiple SORTBY steps are not allowed"),
                "SORTBY" => {
                    request.sort_by = Some(property(arguments.value()?));
                    request.is_descending = arguments.is_descending();
                }
                "LIMIT" => {
                    request.offset = arguments.count()?;
                    request.count = arguments.count()?;
                }
                _ => request.common_option(&option, &mut arguments)?,
            }
        }
        request.loads_all &= has_content;
        request.columns.retain(|_| has_content);
        Ok(request)
    }

    pub fn aggregate(words: &[Bytes]) -> Result<Request> {
        let mut arguments = Arguments::new("FT.AGGREGATE", words);
        let mut request = Request::begin(&mut arguments)?;
        let mut pipeline = Pipeline::default();
        while let Some(option) = arguments.option() {
            request.aggregation_option(&option, &mut arguments, &mut pipeline)?;
        }
        pipeline.end();
        let (offset, count) = pipeline.take_first_limit();
        request.set_pipeline(pipeline);
        Ok(Request { offset, count, ..request })
    }

    /// For `FT.TAGVALS`. Each row of the result has one tag, or a null for the documents without any.
    pub fn tag_values(field: &Bytes) -> Result<Request> {
        let mut request = Request { count: usize::MAX, lists_tags: true, ..Request::count() };
        let mut pipeline = Pipeline::default();
        pipeline.group(vec![(field.clone(), false)], &mut Arguments::new("FT.TAGVALS", &[]))?;
        request.set_pipeline(pipeline);
        Ok(request)
    }

    /// Counts all documents.
    pub fn count() -> Request {
        Request { query: "*".into(), ..Request::default() }
    }

    pub(crate) fn begin(arguments: &mut Arguments) -> Result<Request> {
        let query = arguments.value()?.clone();
        Request::check_query(&query)?;
        if arguments.rest.len() > ARGUMENTS_MAX {
            return invalid(format!("a query is limited to {ARGUMENTS_MAX} arguments"));
        }
        Ok(Request { query, dialect: 1, ..Request::default() })
    }

    pub(crate) fn check_query(query: &[u8]) -> Result<()> {
        if query.len() > QUERY_BYTES_MAX {
            return invalid(format!("a query is limited to {QUERY_BYTES_MAX} bytes"));
        }
        Ok(())
    }

    pub(crate) fn aggregation_option(
        &mut self,
        option: &str,
        arguments: &mut Arguments,
        pipeline: &mut Pipeline,
    ) -> Result<()> {
        match (option, &mut self.cursor) {
            ("ADDSCORES", _) => self.has_scores = true,
            ("WITHCURSOR", cursor) => *cursor = Some(CursorOptions { count: 1000, idle_ms: CURSOR_IDLE_MS_MAX }),
            ("COUNT", Some(cursor)) => cursor.count = arguments.count()?.max(1),
            ("MAXIDLE", Some(cursor)) => cursor.idle_ms = arguments.count()?.clamp(1, CURSOR_IDLE_MS_MAX),
            ("LOAD", _) if pipeline.is_grouped => return invalid("LOAD must precede GROUPBY"),
            ("LOAD", _) if arguments.skip("*") => self.loads_all = true,
            ("LOAD", _) => self.columns.extend(Column::parse_list(arguments.list()?, property)?),
            _ if pipeline.parse_step(option, arguments)? => {}
            _ => self.common_option(option, arguments)?,
        }
        Ok(())
    }

    /// Also adds the columns that the steps use without a `LOAD`.
    pub(crate) fn set_pipeline(&mut self, mut pipeline: Pipeline) {
        pipeline.end();
        for name in &pipeline.inputs {
            if self.columns.iter().all(|column| column.name != name) {
                self.columns.push(Column { is_implicit: !self.loads_all, ..Column::named(name.clone()) });
            }
        }
        self.pipeline = Some(pipeline);
    }

    fn common_option(&mut self, option: &str, arguments: &mut Arguments) -> Result<()> {
        match option {
            "VERBATIM" => self.is_verbatim = true,
            "TIMEOUT" => self.timeout_ms = arguments.count()?,
            "LANGUAGE" => self.language = Some(arguments.value()?.clone()),
            // The count is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "DIALECT" => match arguments.count()? {
                dialect @ 1..=4 => self.dialect = dialect,
                _ => return arguments.expected("1, 2, 3 or 4"),
            },
            "SCORER" => self.scorer = Scorer::parse(arguments)?,
            "SLOP" if arguments.skip("-1") => self.proximity.slop = None,
            "SLOP" => self.proximity.slop = Some(arguments.count()?),
            "INORDER" => self.proximity.is_ordered = true,
            "PARAMS" => {
                let (pairs, []) = arguments.list()?.rest.as_chunks() else { return arguments.expected("pairs") };
                for [name, value] in pairs {
                    if self.parameters.insert(name.clone(), value.clone()).is_some() {
                        return invalid(format!("Duplicate parameter {}", quote(name)));
                    }
                }
            }
            _ => return unsupported("the option", option.as_bytes()),
        }
        Ok(())
    }

    pub fn is_aggregation(&self) -> bool {
        self.pipeline.is_some()
    }

    /// Whether a column has all matches of its JSON path. The steps of an aggregation compute on the first.
    pub(crate) fn has_arrays(&self, name: &[u8]) -> bool {
        self.dialect >= 3 && !self.computes_on(name)
    }

    pub(crate) fn computes_on(&self, name: &[u8]) -> bool {
        self.pipeline.iter().flat_map(|pipeline| &pipeline.inputs).any(|input| input == name)
    }

    pub fn time_max(&self, default: Duration) -> Duration {
        if self.timeout_ms == 0 { default } else { default.min(Duration::from_millis(self.timeout_ms as u64)) }
    }

    pub fn has_content(&self) -> bool {
        self.loads_all || !self.columns.is_empty() || self.is_aggregation()
    }

    pub(crate) fn has_formats(&self) -> bool {
        self.highlight.is_some() || self.summarize.is_some()
    }

    /// Whether an aggregation reads all matches.
    pub(crate) fn is_unlimited(&self) -> bool {
        self.offset == 0 && self.count == usize::MAX
    }

    /// Whether the cursor can find its rows as they are read, instead of holding all of them.
    pub fn has_streaming_cursor(&self) -> bool {
        self.cursor.is_some() && self.is_unlimited() && self.pipeline.as_ref().is_some_and(Pipeline::is_row_by_row)
    }
}

impl Column {
    pub(crate) fn named(name: Bytes) -> Column {
        Column { source: name.clone(), name, is_implicit: false }
    }

    fn parse_list(mut list: Arguments, name_of: fn(&Bytes) -> Bytes) -> Result<Vec<Column>> {
        let mut columns = vec![];
        while !list.rest.is_empty() {
            let source = name_of(list.value()?);
            columns.push(Column { name: list.alias()?.unwrap_or(source.clone()), source, is_implicit: false });
        }
        Ok(columns)
    }
}
