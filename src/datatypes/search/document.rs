//! What an index knows about one key.
//!
//! A document's *record* is a list of byte strings: the name, and then one for each field of the schema. That is empty
//! if the field is missing. Otherwise it is a list too: the start of the text to sort by, and then the field's terms,
//! which are tags, encoded numbers or points, words in their order, or a hash of the vectors.

use std::cell::OnceCell;

use bytes::Bytes;
use kv_core::collection::{Collection, Kind, PageResult};
use kv_core::{allowance, containment};
use kv_json::{Budget, Path, Value};
use xxhash_rust::xxh3::xxh3_128;

use crate::arguments::parse_number;
use crate::content::{first_number, typed_cell};
use crate::entries::encode_number;
use crate::geo::Point;
use crate::matches::{Cell, KEY_PROPERTY, Row};
use crate::schema::{Field, FieldType, Flag, Schema};
use crate::text::{EMPTY_WORD, lowercase};
use crate::{Error, Result, invalid, quote};

/// A search that sorts by a longer text reads the key itself.
pub const SORT_BYTES_MAX: usize = 128;
/// For all indexed fields of a key.
const INPUT_BYTES_MAX: usize = 64 << 20;
/// The work units of finding a word or a tag in a value, which may have millions.
const TERM_COST: usize = 4;
/// The positions between the words of two elements of an array, as in Redis.
const ELEMENT_GAP: usize = 100;

pub struct Document {
    pub(crate) record: Bytes,
    /// The packed vectors of each field.
    pub(crate) vectors: Vec<Vec<u8>>,
}

/// The error says why the key cannot be indexed. `None` if the index's `FILTER` leaves it out.
pub type Extracted = Option<std::result::Result<Document, String>>;

impl Document {
    /// For a single index.
    pub fn extract(schema: &Schema, name: &[u8], content: &Collection) -> PageResult<Extracted> {
        Extractor::new(&OnceCell::new()).extract(schema, name, content)
    }

    pub(crate) fn with_sort_bytes(schema: &Schema, name: &[u8], content: &Collection, max: usize) -> Result<Document> {
        Extractor::new(&OnceCell::new()).with_sort_bytes(schema, name, content, max)
    }
}

/// Extracts one version of one key for any number of indexes. It parses a JSON document only once.
pub struct Extractor<'a> {
    text: &'a OnceCell<Bytes>,
    root: Option<Value<'a>>,
}

impl<'a> Extractor<'a> {
    /// `text` must be empty. It receives the text that the parsed document borrows from.
    pub fn new(text: &'a OnceCell<Bytes>) -> Extractor<'a> {
        Extractor { text, root: None }
    }

    pub fn extract(&mut self, schema: &Schema, name: &[u8], content: &Collection) -> PageResult<Extracted> {
        let extract = || match self.passes_filter(schema, name, content)? {
            true => self.with_sort_bytes(schema, name, content, SORT_BYTES_MAX).map(Some),
            false => Ok(None),
        };
        match containment::contain("indexing", extract) {
            Ok(Err(Error::Page(error))) => Err(error),
            Ok(result) => Ok(result.map_err(|error| error.to_string()).transpose()),
            Err(panic) => Ok(Some(Err(panic.to_string()))),
        }
    }

    fn parse(&mut self, schema: &Schema, content: &Collection) -> Result<()> {
        if schema.kind == Kind::Json && self.root.is_none() {
            let text = crate::content::json_text(content)?;
            self.root = Some(Value::parse(self.text.get_or_init(|| text))?);
        }
        Ok(())
    }

    fn passes_filter(&mut self, schema: &Schema, name: &[u8], content: &Collection) -> Result<bool> {
        let Some(filter) = &schema.filter else { return Ok(true) };
        self.parse(schema, content)?;
        let mut budget = Budget::default();
        let mut row = Row::default();
        for property in &filter.properties {
            let field = schema.position(property).map(|position| &schema.fields[position]);
            let cell = match (&self.root, field) {
                _ if property == KEY_PROPERTY => Cell::text(name),
                (None, _) => {
                    let identifier = field.map_or(property, |field| &field.identifier);
                    content.field(identifier)?.map_or(Cell::Null, Cell::text)
                }
                (Some(root), Some(field)) => {
                    let found = Path::parse(&field.identifier, &mut budget)?.select(root, &mut budget)?;
                    match field.kind {
                        FieldType::Numeric => found.into_iter().find_map(first_number).map_or(Cell::Null, Cell::Number),
                        _ => found.first().map_or(Ok(Cell::Null), |value| typed_cell(value, INPUT_BYTES_MAX))?,
                    }
                }
                (Some(_), None) => Cell::Null,
            };
            allowance::spend(filter.properties.len() + cell.bytes() / 8)?;
            let is_numeric = field.is_some_and(|field| field.kind == FieldType::Numeric);
            let number = if is_numeric { cell.to_number() } else { None };
            row.set(property, number.map_or(cell, Cell::Number));
        }
        filter.accepts(&row)
    }

    fn with_sort_bytes(&mut self, schema: &Schema, name: &[u8], content: &Collection, max: usize) -> Result<Document> {
        self.parse(schema, content)?;
        // Whether a key is valid must not depend on the other indexes, so each has its own limit on the steps of paths.
        let mut budget = Budget::default();
        let mut builder = FieldBuilder { schema, items: vec![], vectors: vec![], input_bytes: 0, sort_bytes_max: max };
        let mut vectors = Vec::with_capacity(schema.fields.len());
        let mut record = vec![];
        put_item(&mut record, name);
        for field in &schema.fields {
            let added = match &self.root {
                Some(root) => {
                    let found = Path::parse(&field.identifier, &mut budget)?.select(root, &mut budget)?;
                    found.into_iter().try_for_each(|value| builder.add_json(field, value))
                }
                None => content.field(&field.identifier)?.map_or(Ok(()), |value| builder.add_string(field, value)),
            };
            if let Err(Error::Invalid(reason)) = added {
                return invalid(format!("field {}: {reason}", quote(&field.name)));
            }
            added?;
            if !builder.vectors.is_empty() {
                put_item(&mut builder.items, &xxh3_128(&builder.vectors).to_be_bytes());
            }
            put_item(&mut record, &builder.items);
            builder.items.clear();
            vectors.push(std::mem::take(&mut builder.vectors));
        }
        Ok(Document { record: record.into(), vectors })
    }
}

struct FieldBuilder<'a> {
    schema: &'a Schema,
    items: Vec<u8>,
    vectors: Vec<u8>,
    input_bytes: usize,
    sort_bytes_max: usize,
}

impl FieldBuilder<'_> {
    fn begin_value(&mut self, field: &Field, sort_text: &[u8], bytes: usize) -> Result<()> {
        allowance::spend(bytes + 1)?;
        self.input_bytes += bytes + 1;
        if self.input_bytes > INPUT_BYTES_MAX {
            return invalid(format!("the indexed fields exceed {INPUT_BYTES_MAX} bytes"));
        }
        if self.items.is_empty() {
            let text = if self.schema.sorts_in_lower_case(field) { &lowercase(sort_text) } else { sort_text };
            put_item(&mut self.items, &text[..text.len().min(self.sort_bytes_max)]);
        }
        Ok(())
    }

    fn add_string(&mut self, field: &Field, value: &[u8]) -> Result<()> {
        containment::planted_panic("plantedfield", value);
        containment::planted_overflow("plantedoverflow", value);
        let sorts_as_text = !matches!(field.kind, FieldType::Numeric | FieldType::Vector(_));
        self.begin_value(field, if sorts_as_text { value } else { b"" }, value.len())?;
        match &field.kind {
            FieldType::Numeric => match parse_number(value) {
                Some(number) => put_item(&mut self.items, &encode_number(number)),
                None => return invalid("the value is not a number"),
            },
            _ if field.has(Flag::NoIndex) => {}
            FieldType::Geo => match Point::parse(value) {
                Some(point) => put_item(&mut self.items, &point.encode()),
                None => return invalid("the value is not a longitude and a latitude"),
            },
            FieldType::Tag { separator } => {
                let tags = value.split(|byte| Some(*byte) == *separator).map(|tag| normalize_tag(field, tag));
                for tag in tags.filter(|tag| !tag.is_empty() || field.has(Flag::IndexEmpty)) {
                    allowance::spend_time(TERM_COST)?;
                    put_item(&mut self.items, &tag);
                }
            }
            FieldType::Text { .. } => {
                if value.is_empty() && field.has(Flag::IndexEmpty) {
                    put_item(&mut self.items, EMPTY_WORD);
                }
                for word in self.schema.analyzer.words(value) {
                    allowance::spend_time(TERM_COST)?;
                    put_item(&mut self.items, &word);
                }
                // No phrase continues in the next element of an array.
                put_item(&mut self.items, b"");
            }
            FieldType::Vector(vector) => self.vectors = vector.pack_blob(value)?,
        }
        Ok(())
    }

    fn add_json(&mut self, field: &Field, value: &Value) -> Result<()> {
        match (&field.kind, value) {
            (_, Value::Null) => {}
            (FieldType::Vector(vector), Value::Array(elements)) if matches!(elements[..], [Value::Number(_), ..]) => {
                self.begin_value(field, b"", vector.packed_bytes().max(elements.len()))?;
                let number = |value: &Value| if let Value::Number(number) = value { number.to_f64() } else { f64::NAN };
                self.vectors.extend(vector.pack(&Vec::from_iter(elements.iter().map(number)))?);
            }
            (_, Value::Array(elements)) => {
                elements.iter().try_for_each(|element| self.add_json(field, element))?;
                self.begin_value(field, b"", elements.len())?;
            }
            (FieldType::Numeric, Value::Number(number)) => {
                self.begin_value(field, b"", size_of::<f64>())?;
                put_item(&mut self.items, &encode_number(number.to_f64()));
            }
            (FieldType::Tag { .. }, Value::Boolean(value)) => self.add_string(field, value.to_string().as_bytes())?,
            (FieldType::Tag { .. } | FieldType::Text { .. } | FieldType::Geo, Value::String(text)) => {
                self.add_string(field, text.as_bytes())?;
            }
            (kind, value) => return invalid(format!("a JSON {} cannot be {}", value.type_name(), kind.name())),
        }
        Ok(())
    }
}

pub fn normalize_tag(field: &Field, tag: &[u8]) -> Vec<u8> {
    let is_list = matches!(field.kind, FieldType::Tag { separator: Some(_) });
    fold_case(field, if is_list { tag.trim_ascii() } else { tag })
}

pub fn fold_case(field: &Field, tag: &[u8]) -> Vec<u8> {
    if field.has(Flag::CaseSensitive) { tag.into() } else { lowercase(tag) }
}

fn put_item(out: &mut Vec<u8>, item: &[u8]) {
    out.push(item.len().min(u8::MAX.into()) as u8);
    if item.len() >= u8::MAX.into() {
        out.extend((item.len() as u32).to_be_bytes());
    }
    out.extend_from_slice(item);
}

fn items(mut list: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = match *list.split_off_first()? {
            u8::MAX => u32::from_be_bytes(list.split_off(..size_of::<u32>())?.try_into().ok()?) as usize,
            length => length.into(),
        };
        list.split_off(..length)
    })
}

/// An empty one stands for no document.
#[derive(Clone, Copy, Default)]
pub struct Record<'a>(pub &'a [u8]);

impl<'a> Record<'a> {
    pub fn name(self) -> &'a [u8] {
        items(self.0).next().unwrap_or_default()
    }

    pub fn field(self, field: usize) -> Option<&'a [u8]> {
        items(self.0).nth(1 + field)
    }

    pub fn lacks(self, field: usize) -> bool {
        self.field(field).is_some_and(<[u8]>::is_empty)
    }

    pub fn sort_text(self, field: usize) -> Option<&'a [u8]> {
        items(self.field(field)?).next()
    }

    pub fn terms(self, field: usize) -> impl Iterator<Item = &'a [u8]> {
        items(self.field(field).unwrap_or_default()).skip(1)
    }

    /// The words of all text fields, each with its field and its position there.
    pub fn words(self, schema: &Schema) -> impl Iterator<Item = (usize, usize, &'a [u8])> {
        let fields = items(self.0).skip(1).enumerate();
        let texts = fields.filter(|(field, _)| matches!(schema.fields[*field].kind, FieldType::Text { .. }));
        texts.flat_map(|(field, list)| {
            let mut position = 0;
            items(list).skip(1).filter_map(move |word| {
                position += if word.is_empty() { ELEMENT_GAP } else { 1 };
                (!word.is_empty()).then_some((field, position, word))
            })
        })
    }
}
