//! The fuzz target. An input is a query and its options, one on each line. It must have the same result with and
//! without the entries of the index.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use bytes::Bytes;
use kv_core::collection::{Collection, Kind, PageResult};

use crate::{
    Changes, Document, Entries, Error, Found, Matches, Page, Phase, Request, Result, Schema, Scope, Source, Target,
    VectorCache,
};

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
pub(crate) const BYTES_MAX: usize = 1 << 20;

/// An index in memory. The name of a hash is its position.
pub(crate) struct Sample {
    pub schema: Rc<Schema>,
    pub entries: BTreeMap<Bytes, Bytes>,
    pub vectors: Rc<VectorCache>,
    pub tasks: BTreeSet<Bytes>,
    contents: BTreeMap<Bytes, Collection>,
    is_built: bool,
    has_listed_unbuilt: bool,
    pub spent: usize,
    /// The lookups of the last search.
    pub reads: usize,
}

impl Sample {
    pub fn new() -> Sample {
        let mut sample = Sample::empty(SCHEMA);
        for (position, fields) in HASHES.into_iter().enumerate() {
            sample.set(position, fields);
        }
        sample
    }

    pub fn empty(definition: &str) -> Sample {
        let words = Vec::from_iter(definition.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())));
        let mut schema = Schema::parse(&words).expect("the schema is valid");
        schema.enable_partitions();
        let vectors = VectorCache::default();
        vectors.resize(usize::MAX, &|_| true);
        Sample {
            schema: schema.into(),
            entries: BTreeMap::new(),
            vectors: vectors.into(),
            tasks: BTreeSet::new(),
            contents: BTreeMap::new(),
            is_built: true,
            has_listed_unbuilt: false,
            spent: 0,
            reads: 0,
        }
    }

    pub fn set(&mut self, position: usize, fields: &str) {
        let pairs = fields.split(';').filter_map(|pair| pair.split_once('='));
        self.set_fields(position, &Vec::from_iter(pairs.map(|(field, value)| (field, value.as_bytes()))));
    }

    /// Without fields, this deletes the hash.
    pub fn set_fields(&mut self, position: usize, fields: &[(&str, &[u8])]) {
        let name = Bytes::from(position.to_string());
        let mut hash = Collection::new(Kind::Hash);
        for (field, value) in fields {
            hash.set_field(field.as_bytes(), value).expect("the hash is in memory");
        }
        let mut new = None;
        self.contents.remove(&name);
        if !fields.is_empty() {
            new = Document::extract(&self.schema, &name, &hash).expect("the hash is in memory");
            self.contents.insert(name.clone(), hash);
        }
        let target = Target { index: 1, schema: &self.schema, vectors: &self.vectors };
        let changes = crate::update(&mut self.entries, target, &name, true, new).expect("the index is whole");
        self.apply(changes);
    }

    /// Returns to the start of a build.
    pub fn remove_entries(&mut self) {
        self.entries.clear();
        self.is_built = false;
    }

    pub fn apply(&mut self, changes: Changes) {
        for change in changes.entries {
            assert_eq!(self.entries.remove(&change.key[..]), change.old);
            self.entries.extend(change.new.map(|new| (change.key.into(), new)));
        }
        self.tasks.extend(changes.tasks);
    }

    pub fn run(&mut self, request: &Request) -> Result<Matches> {
        self.run_phase(request, &Phase::Whole).map(|found| found.matches)
    }

    pub fn run_phase(&mut self, request: &Request, phase: &Phase) -> Result<Found> {
        let schema = &self.schema.clone();
        let vectors = &self.vectors.clone();
        self.spent = 0;
        self.reads = 0;
        self.has_listed_unbuilt = false;
        crate::search(request, Scope { index: 1, schema, readable: None, phase, bytes_max: BYTES_MAX, vectors }, self)
    }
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
        self.reads += 1;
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
        if self.is_built || self.has_listed_unbuilt {
            return Ok(None);
        }
        self.has_listed_unbuilt = true;
        Ok(Some(self.contents.keys().cloned().collect()))
    }

    fn rewind(&mut self) -> PageResult<()> {
        self.has_listed_unbuilt = false;
        Ok(())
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
    _ = Request::hybrid(&words).and_then(|request| sample.run(&request));
    let Ok(request) = Request::search(&words) else { return };
    // Scores depend on the statistics of the entries.
    let request = Request { scorer: crate::request::Scorer::DisMax, ..request };
    // `INKEYS` orders the keys without entries by their names, and gives them no IDs.
    let without_ids = |mut matches: Matches| {
        for row in &mut matches.rows {
            row.id = 0;
        }
        format!("{matches:?}")
    };
    let indexed = sample.run(&request);
    sample.remove_entries();
    if let (Ok(indexed), Ok(scanned)) = (indexed, sample.run(&request)) {
        assert_eq!(without_ids(indexed), without_ids(scanned));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let inputs = [
        "(@t:{red|blue\\-*|''} -@n:[(1 +inf]) | ismissing(@t) | @n>=5\nSORTBY\nn\nDESC\nLIMIT\n1\n2",
        "@x|y:(run | \"quick fox\" | *ui* | %%eclair%%)=>{$weight:2} ~dog*\nWITHSCORES\nDIALECT\n2",
        "(@g:[13 52 900 km] | @v:[VECTOR_RANGE 8 $p])=>[KNN 2 @v $p AS d]\nPARAMS\n2\np\nab\nRETURN\n1\nd",
        "*\nAPPLY\n-abs(@n)^2%3\nAS\na\nFILTER\n@a<1||!exists(@t)\nGROUPBY\n1\n@t\nREDUCE\nAVG\n1\na\nSORTBY\n1\n@t",
        "(quick fox)=>{$slop:1} w'r?n*' | @y:*\nDIALECT\n2\nINORDER\nHIGHLIGHT\nSUMMARIZE\nLEN\n2\nINKEYS\n2\n0\n2",
        "*\nAPPLY\nsplit(format('%s,%s',substr(@x,1,-2),day(@n)))\nAS\na\nGROUPBY\n1\n@a\nREDUCE\nQUANTILE\n2\nn\n.5",
        "SEARCH\nfox\nVSIM\n@v\n$p\nKNN\n2\nK\n2\nFILTER\n@n>0\nCOMBINE\nRRF\n2\nWINDOW\n3\nPARAMS\n2\np\nab",
        &SCHEMA.replace(' ', "\n"),
    ];
    inputs.map(Vec::from).into()
}
