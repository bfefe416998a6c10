//! The fuzz target. An input is a query and its options, one on each line. It must have the same result with and
//! without the entries of the index.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kv_core::collection::{Collection, Kind, PageResult};

use crate::{Document, Entries, Error, Matches, Page, Request, Result, Schema, Scope, Source, VectorCache};

const SCHEMA: &str = "SCHEMA t TAG INDEXEMPTY INDEXMISSING n NUMERIC x TEXT INDEXEMPTY y TEXT NOSTEM WEIGHT 2 g GEO \
                      v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
const HASHES: [&str; 6] = [
    "t=Red, big;n=1;x=The quick fox runs;y=running dogs;g=13.4,52.5;v=aa",
    "t=red;n=-2.5;x=running quick\\.ly;g=2.35,48.85;v=ab",
    "t=blue-green;n=1e3;x=fox, quick;y=run;v=cc",
    "t=;x=",
    "y=Éclair;g=-179.999,0",
    "t=red;n=many",
];
const WORK_MAX: usize = 1 << 22;

/// An index in memory. The name of a hash is its position.
pub(crate) struct Sample {
    pub schema: Schema,
    pub entries: BTreeMap<Bytes, Bytes>,
    contents: BTreeMap<Bytes, Collection>,
    unbuilt: Option<Vec<Bytes>>,
    pub spent: usize,
}

impl Sample {
    pub fn new() -> Sample {
        let mut sample =
            Sample { schema: schema(), entries: BTreeMap::new(), contents: BTreeMap::new(), unbuilt: None, spent: 0 };
        for (position, fields) in HASHES.into_iter().enumerate() {
            sample.set(position, fields);
        }
        sample
    }

    pub fn set(&mut self, position: usize, fields: &str) {
        let name = Bytes::from(position.to_string());
        let mut hash = Collection::new(Kind::Hash);
        for (field, value) in fields.split(';').filter_map(|pair| pair.split_once('=')) {
            hash.set_field(field.as_bytes(), value.as_bytes()).expect("the hash is in memory");
        }
        let new = Document::extract(&self.schema, &name, &hash).ok().filter(|_| !fields.is_empty());
        for change in crate::update(&mut self.entries, &self.schema, &name, true, new).expect("the index is whole") {
            assert_eq!(self.entries.remove(&change.key[..]), change.old);
            self.entries.extend(change.new.map(|new| (change.key.into(), new)));
        }
        self.contents.insert(name, hash);
    }

    pub fn run(&mut self, request: &Request) -> Result<Matches> {
        let vectors = &VectorCache::default();
        let scope =
            Scope { index: 1, schema: &schema(), readable: None, is_partial: false, bytes_max: 1 << 20, vectors };
        self.spent = 0;
        crate::search(request, scope, self)
    }
}

fn schema() -> Schema {
    Schema::parse(&Vec::from_iter(SCHEMA.split(' ').map(Bytes::from))).expect("the schema is valid")
}

impl Entries for BTreeMap<Bytes, Bytes> {
    fn get(&mut self, key: &[u8]) -> PageResult<Option<Bytes>> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn scan(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        let start = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let found = self.range::<[u8], _>((start, Bound::Unbounded)).take_while(|(key, _)| key.starts_with(prefix));
        let page = Vec::from_iter(found.take(limit).map(|(key, value)| (key.clone(), value.clone())));
        let end = page.get(limit - 1).map(|(key, _)| key.clone());
        Ok((page, end))
    }
}

impl Entries for Sample {
    fn get(&mut self, key: &[u8]) -> PageResult<Option<Bytes>> {
        Entries::get(&mut self.entries, key)
    }

    fn scan(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        self.entries.scan(prefix, after, limit)
    }
}

impl Source for Sample {
    fn content(&mut self, name: &Bytes) -> PageResult<Option<Collection>> {
        Ok(self.contents.get(name).cloned())
    }

    fn next_outdated(&mut self) -> PageResult<Option<Vec<Bytes>>> {
        Ok(None)
    }

    fn next_unbuilt(&mut self) -> PageResult<Option<Vec<Bytes>>> {
        Ok(self.unbuilt.take())
    }

    fn spend(&mut self, units: usize) -> Result<()> {
        self.spent += units;
        if self.spent > WORK_MAX { Err(Error::Interrupted) } else { Ok(()) }
    }
}

pub fn check(input: &[u8]) {
    let words = Vec::from_iter(input.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice));
    let mut sample = Sample::new();
    _ = Schema::parse(&words);
    _ = Request::aggregate(&words).and_then(|request| sample.run(&request));
    let Ok(request) = Request::search(&words) else { return };
    // Scores depend on the statistics of the entries.
    let request = Request { scorer: crate::request::Scorer::DisMax, ..request };
    let indexed = sample.run(&request);
    sample.entries.clear();
    sample.unbuilt = Some(sample.contents.keys().cloned().collect());
    if let (Ok(indexed), Ok(scanned)) = (indexed, sample.run(&request)) {
        assert_eq!(format!("{indexed:?}"), format!("{scanned:?}"));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let inputs = [
        "(@t:{red|blue\\-*|''} -@n:[(1 +inf]) | ismissing(@t) | @n>=5\nSORTBY\nn\nDESC\nLIMIT\n1\n2",
        "@x|y:(run | \"quick fox\" | *ui* | %%eclair%%)=>{$weight:2} ~dog*\nWITHSCORES\nDIALECT\n2",
        "(@g:[13 52 900 km] | @v:[VECTOR_RANGE 8 $p])=>[KNN 2 @v $p AS d]\nPARAMS\n2\np\nab\nRETURN\n1\nd",
        "*\nAPPLY\n-abs(@n)^2%3\nAS\na\nFILTER\n@a<1||!exists(@t)\nGROUPBY\n1\n@t\nREDUCE\nAVG\n1\na\nSORTBY\n1\n@t",
        &SCHEMA.replace(' ', "\n"),
    ];
    inputs.map(Vec::from).into()
}
