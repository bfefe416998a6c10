//! The definition of an index. It is stored as the arguments of `FT.CREATE`, so these must keep their meaning.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::Kind;
use kv_json::{Budget, Path};

use crate::aggregate::expression::{Expression, is_true};
use crate::arguments::Arguments;
use crate::matches::{KEY_PROPERTY, Row};
use crate::text::Analyzer;
use crate::vector::VectorType;
use crate::{Result, invalid, quote, unsupported};

/// A key of an entry has one byte for the field.
const FIELDS_MAX: usize = 256;
const DEFINITION_BYTES_MAX: usize = 64 << 10;

#[derive(PartialEq)]
pub struct Schema {
    pub kind: Kind,
    /// Never empty.
    pub prefixes: Vec<Bytes>,
    pub score: f64,
    pub analyzer: Analyzer,
    pub filter: Option<Filter>,
    pub fields: Vec<Field>,
}

/// The condition that a key must meet to be a document.
pub struct Filter {
    pub text: Bytes,
    pub(crate) properties: BTreeSet<Bytes>,
    expression: Expression,
}

impl PartialEq for Filter {
    fn eq(&self, other: &Filter) -> bool {
        self.text == other.text
    }
}

impl Filter {
    fn parse(text: &Bytes) -> Result<Filter> {
        let mut properties = BTreeSet::new();
        let expression = Expression::parse(text, &mut |name| {
            properties.insert(name.clone());
            Ok(())
        })?;
        if properties.len() > FIELDS_MAX {
            return invalid(format!("the FILTER of an index is limited to {FIELDS_MAX} properties"));
        }
        Ok(Filter { text: text.clone(), properties, expression })
    }

    pub(crate) fn accepts(&self, row: &Row) -> Result<bool> {
        Ok(is_true(&self.expression.evaluate(row, &BTreeMap::new(), &mut |units| Ok(allowance::spend(units)?))?))
    }
}

#[derive(PartialEq)]
pub struct Field {
    /// A field of the hash, or a JSON path.
    pub identifier: Bytes,
    pub name: Bytes,
    pub kind: FieldType,
    /// One bit for each [`Flag`].
    flags: u8,
}

#[derive(PartialEq)]
pub enum FieldType {
    Tag { separator: Option<u8> },
    Text { weight: f64 },
    Numeric,
    Geo,
    Vector(VectorType),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flag {
    CaseSensitive,
    NoStem,
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
    Sortable,
    Unnormalized,
    NoIndex,
}

/// With the types that accept each.
const FLAGS: [(&str, Flag, &str); 8] = [
    ("CASESENSITIVE", Flag::CaseSensitive, "TAG"),
    ("SORTABLE", Flag::Sortable, "TAG TEXT NUMERIC GEO"),
    ("UNF", Flag::Unnormalized, "TAG TEXT NUMERIC GEO"),
    ("NOSTEM", Flag::NoStem, "TEXT"),
    ("NOINDEX", Flag::NoIndex, "TAG TEXT NUMERIC GEO"),
    ("WITHSUFFIXTRIE", Flag::SuffixTrie, "TAG TEXT"),
    ("INDEXEMPTY", Flag::IndexEmpty, "TAG TEXT"),
    ("INDEXMISSING", Flag::IndexMissing, "TAG TEXT NUMERIC GEO VECTOR"),
];

impl Schema {
    /// `words` follow the index's name.
    pub fn parse(words: &[Bytes]) -> Result<Schema> {
        if words.iter().map(|word| word.len() + 1).sum::<usize>() > DEFINITION_BYTES_MAX {
            return invalid(format!("the definition of an index is limited to {DEFINITION_BYTES_MAX} bytes"));
        }
        let mut arguments = Arguments::new("FT.CREATE", words);
        let analyzer = Analyzer::default();
        let mut schema =
            Schema { kind: Kind::Hash, prefixes: vec![], score: 1.0, analyzer, filter: None, fields: vec![] };
        while let Some(option) = arguments.option().filter(|option| option != "SCHEMA") {
            match &*option {
                "ON" if arguments.skip("HASH") => schema.kind = Kind::Hash,
                "ON" if arguments.skip("JSON") => schema.kind = Kind::Json,
                "ON" => return arguments.expected("HASH or JSON"),
                "PREFIX" => schema.prefixes.extend_from_slice(arguments.list()?.rest),
                "FILTER" => schema.filter = Some(Filter::parse(arguments.value()?)?),
                "SCORE" => schema.score = arguments.weight()?,
                "LANGUAGE" => schema.analyzer.set_language(arguments.value()?)?,
                "STOPWORDS" => schema.analyzer.set_stop_words(arguments.list()?.rest),
                // Highlighting needs no entries, and all fields of any index can be text.
                "NOHL" | "MAXTEXTFIELDS" => {}
                _ => return unsupported("the index option", option.as_bytes()),
            }
        }
        while !arguments.rest.is_empty() && schema.fields.len() <= FIELDS_MAX {
            let field = Field::parse(&mut arguments, schema.kind)?;
            if schema.position(&field.name).is_some() {
                return invalid(format!("Duplicate field in schema - {}", quote(&field.name)));
            }
            schema.fields.push(field);
        }
        if !(1..=FIELDS_MAX).contains(&schema.fields.len()) {
            return invalid(format!("an index needs SCHEMA, followed by 1 to {FIELDS_MAX} fields"));
        }
        if schema.kind == Kind::Json {
            for name in schema.filter.iter().flat_map(|filter| &filter.properties).filter(|name| *name != KEY_PROPERTY)
            {
                schema.find(name)?;
            }
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Bytes::new());
        }
        Ok(schema)
    }

    /// The definition after `FT.ALTER`, whose `words` follow the index's name.
    pub fn alter(definition: &[Bytes], words: &[Bytes]) -> Result<Vec<Bytes>> {
        let mut arguments = Arguments::new("FT.ALTER", words);
        if arguments.skip("SKIPINITIALSCAN") {
            return unsupported("the index option", b"SKIPINITIALSCAN");
        }
        if !(arguments.skip("SCHEMA") && arguments.skip("ADD")) {
            return arguments.expected("SCHEMA ADD");
        }
        let altered = [definition, arguments.rest].concat();
        let old = Schema::parse(definition)?.fields;
        let new = Schema::parse(&altered)?.fields;
        // The new words could also be read as options of the last field.
        if new.len() == old.len() || !new.starts_with(&old) {
            return arguments.expected("a field and its type");
        }
        Ok(altered)
    }

    /// Makes the `HNSW` fields approximate, and returns whether there are any. This changes the entries, so it must be
    /// the same for the whole life of an index.
    pub fn enable_partitions(&mut self) -> bool {
        let mut has_any = false;
        for field in &mut self.fields {
            if let FieldType::Vector(vector) = &mut field.kind {
                vector.is_partitioned = vector.can_be_partitioned();
                has_any |= vector.is_partitioned;
            }
        }
        has_any
    }

    pub(crate) fn sorts_in_lower_case(&self, field: &Field) -> bool {
        self.kind == Kind::Hash
            && field.has(Flag::Sortable)
            && !field.has(Flag::Unnormalized)
            && !field.has(Flag::CaseSensitive)
    }

    /// By the field's name, or else by its hash field or JSON path.
    pub(crate) fn resolve(&self, source: &[u8]) -> Option<usize> {
        self.position(source).or_else(|| self.fields.iter().position(|field| field.identifier == source))
    }

    pub fn covers(&self, name: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    pub(crate) fn find(&self, name: &[u8]) -> Result<usize> {
        self.position(name)
            .map_or_else(|| invalid(format!("Unknown field {}: it is not in the schema", quote(name))), Ok)
    }
}

impl Field {
    fn parse(arguments: &mut Arguments, key_kind: Kind) -> Result<Field> {
        let identifier = arguments.value()?.clone();
        if key_kind == Kind::Json {
            Path::parse(&identifier, &mut Budget::default())?;
        }
        let name = arguments.alias()?.unwrap_or(identifier.clone());
        let mut kind = match arguments.option().as_deref() {
            Some("TAG") => FieldType::Tag { separator: (key_kind == Kind::Hash).then_some(b',') },
            Some("TEXT") => FieldType::Text { weight: 1.0 },
            Some("NUMERIC") => FieldType::Numeric,
            Some("GEO") => FieldType::Geo,
            Some("VECTOR") => FieldType::Vector(VectorType::parse(arguments)?),
            Some(other) => return unsupported(&format!("for field {}, the type", quote(&name)), other.as_bytes()),
            None => return invalid(format!("{} is neither a field with a type nor a valid option", quote(&name))),
        };
        let type_name = kind.name();
        let mut flags = 0;
        loop {
            // A field may have the name of an option, such as `weight`.
            let follows = |word: &[u8]| arguments.rest.get(1).is_some_and(|next| next.eq_ignore_ascii_case(word));
            let is_name = ["AS", "TAG", "TEXT", "NUMERIC", "GEO", "VECTOR"].iter().any(|word| follows(word.as_bytes()));
            match &mut kind {
                FieldType::Tag { separator } if !is_name && arguments.skip("SEPARATOR") => match arguments.value()?[..]
                {
                    [byte] => *separator = Some(byte),
                    _ => return arguments.expected("one character"),
                },
                FieldType::Text { weight } if !is_name && arguments.skip("WEIGHT") => *weight = arguments.weight()?,
                FieldType::Text { .. } if !is_name && arguments.skip("PHONETIC") => {
                    return unsupported("the field option", b"PHONETIC");
                }
                _ => match FLAGS.iter().find(|(word, _, types)| types.contains(type_name) && arguments.skip(word)) {
                    Some((_, flag, _)) => flags |= 1 << *flag as u8,
                    None => return Ok(Field { identifier, name, kind, flags }),
                },
            }
        }
    }

    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags & 1 << flag as u8 != 0
    }

    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        FLAGS.iter().filter(|(_, flag, _)| self.has(*flag)).map(|(word, ..)| *word)
    }
}

impl FieldType {
    pub fn name(&self) -> &'static str {
        match self {
            FieldType::Tag { .. } => "TAG",
            FieldType::Text { .. } => "TEXT",
            FieldType::Numeric => "NUMERIC",
            FieldType::Geo => "GEO",
            FieldType::Vector(_) => "VECTOR",
        }
    }
}
