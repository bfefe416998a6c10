//! The clauses of `FT.AGGREGATE` and `FT.HYBRID`, with the results that Redis documents.

use super::words;
use crate::fuzz::{BYTES_MAX, Sample};
use crate::{Cell, Found, Matches, Phase, Request, Result};

const CATALOG: &str = "SCHEMA brand TAG SORTABLE raw TAG price NUMERIC SORTABLE name TEXT at GEO \
                       v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
const PRODUCTS: [&str; 5] = [
    "brand=Acme;raw=Acme;price=10;name=red shoes;v=a;note=first",
    "brand=ACME;raw=ACME;price=3;name=green shoes, red laces;v=c",
    "brand=acme;raw=a,b;price=8;name=red dress;v=d;at=13.361389,38.115556",
    "brand=Zed;raw=b, c;price=100;name=black dress;v=z",
    "name=hat",
];

/// With the products at these positions.
fn catalog(positions: impl Iterator<Item = usize>) -> Sample {
    let mut sample = Sample::empty(CATALOG);
    for position in positions {
        sample.set(position, PRODUCTS[position]);
    }
    sample
}

fn show(cell: &Cell) -> String {
    match cell {
        Cell::List(cells) => format!("[{}]", Vec::from_iter(cells.iter().map(show)).join(",")),
        other => other.to_text().map_or("nil".into(), |text| String::from_utf8_lossy(&text).into()),
    }
}

/// The total, and the values of each row.
fn table(result: Result<Matches>) -> String {
    let matches = match result {
        Ok(matches) => matches,
        Err(error) => return error.to_string(),
    };
    let rows = matches.rows.iter().map(|row| Vec::from_iter(row.fields.iter().map(|(_, cell)| show(cell))).join(" "));
    format!("{}: {}", matches.total, Vec::from_iter(rows).join(" / ")).trim().into()
}

/// Does what the client's node does.
fn run_in_shards(shards: &mut [Sample], request: &Request) -> Result<Matches> {
    let meter = &mut |_| Ok(());
    let mut ask = |phase: Phase| {
        let mut all: Option<Found> = None;
        for shard in shards.iter_mut() {
            let sent = kv_core::msgpack::encode(&shard.run_phase(request, &phase)?);
            let more = kv_core::msgpack::decode(&sent).unwrap();
            all = Some(match all {
                Some(all) => request.merge(all, more, BYTES_MAX, &mut |_| Ok(()))?,
                None => more,
            });
        }
        Result::Ok(all.unwrap())
    };
    let found = ask(Phase::Part { may_defer: true })?;
    let is_deferred = found.is_deferred;
    let page = request.finish(found, BYTES_MAX, meter)?;
    if !is_deferred {
        return Ok(page);
    }
    let loaded = ask(Phase::Load(page.rows.iter().map(|row| row.name.clone()).collect()))?;
    Ok(request.complete(page, loaded, BYTES_MAX, meter)?.unwrap())
}

/// Each line has the arguments, and the result or a part of the error.
fn check(lines: &str, parse: fn(&[bytes::Bytes]) -> Result<Request>) {
    for line in lines.trim().lines() {
        let (arguments, expected) = line.split_once(" # ").unwrap();
        let request = parse(&words(arguments));
        let run =
            |run: &dyn Fn(&Request) -> Result<Matches>| table(request.as_ref().map_err(Clone::clone).and_then(run));
        let whole = run(&|request| catalog(0..5).run(request));
        assert!(whole == expected || expected.contains('`') && whole.contains(expected), "{line}: {whole}");
        let sharded =
            run(&|request| run_in_shards(&mut [catalog([0, 2, 4].into_iter()), catalog([1, 3].into_iter())], request));
        assert_eq!(sharded, whole, "{line}");
        let mut unbuilt = catalog(0..5);
        unbuilt.remove_entries();
        assert_eq!(table(request.and_then(|request| unbuilt.run(&request))), whole, "{line}");
    }
}

const STEPS: &str = r#"
    * GROUPBY 1 @brand REDUCE COUNT 0 # 3: acme 3 / zed 1 / nil 1
    * LOAD 1 @brand GROUPBY 1 @brand # 5: ACME / Acme / Zed / acme / nil
    @brand:{acme} GROUPBY 0 REDUCE SUM 1 price REDUCE AVG 1 price REDUCE MIN 1 price REDUCE MAX 1 price # 1: 21 7 3 10
    @brand:{acme} GROUPBY 0 REDUCE STDDEV 1 @price REDUCE QUANTILE 2 @price 0.5 # 1: 3.60555127546 8
    * GROUPBY 0 REDUCE QUANTILE 2 @price 0 REDUCE QUANTILE 2 @price 0.99 # 1: 3 100
    * GROUPBY 0 REDUCE COUNT_DISTINCT 1 @brand REDUCE COUNT_DISTINCTISH 1 @raw # 1: 2 4
    * GROUPBY 0 REDUCE TOLIST 1 @brand # 1: [acme,zed]
    * GROUPBY 0 REDUCE FIRST_VALUE 1 @price REDUCE FIRST_VALUE 4 @name BY @price DESC # 1: 10 black dress
    * GROUPBY 0 REDUCE FIRST_VALUE 3 @price BY @price # 1: 3
    @brand:{acme} GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @brand 2 # 1: [acme,acme]
    * APPLY split(@raw) AS t GROUPBY 1 @t REDUCE COUNT 0 AS n FILTER @n>1 # 1: b 2
    * GROUPBY 1 @brand REDUCE COUNT 0 AS n GROUPBY 1 @n REDUCE COUNT 0 # 2: 1 2 / 3 1
    * SORTBY 2 @price DESC MAX 2 # 5: 100 / 10
    * SORTBY 4 @brand DESC @price ASC # 5: zed 100 / acme 3 / acme 8 / acme 10 /
    * SORTBY 1 @price MAX 3 LIMIT 1 5 # 5: 8 / 10
    * LIMIT 1 2 SORTBY 2 @price DESC # 5: 10 / 8
    * LIMIT 0 1 APPLY -@price AS p SORTBY 1 @p # 5: 100 -100
    * LIMIT 0 2 GROUPBY 0 REDUCE SUM 1 @price # 1: 13
    * GROUPBY 1 @brand REDUCE COUNT 0 AS n LIMIT 0 1 SORTBY 2 @n DESC # 3: acme 3
    * SORTBY 1 @price FILTER @price>3 LIMIT 0 2 # 3: 8 / 10
    * SORTBY 1 @price MAX 2 FILTER @price>3 # 1: 8
    * FILTER @price<10 LIMIT 0 0 # 2:
    * LOAD 2 @__key @note APPLY @price*1.1 AS p SORTBY 1 @p LIMIT 1 2 # 5: 2 8 8.8 / 0 first 10 11
    * LOAD * SORTBY 2 @price DESC MAX 1 APPLY upper(@brand) AS brand # 5: ZED b, c 100 black dress z
    * LOAD 1 @name LIMIT 4 1 # 5: hat
    *=>[KNN$k@v$v] # No such parameter `k`
    * GROUPBY 0 REDUCE COLLECT 3 FIELDS 1 * # `COLLECT` is unknown or not supported
    * GROUPBY 0 REDUCE QUANTILE 2 @price 2 # `REDUCE`: expected a quantile
    * GROUPBY 1 @brand SORTBY 1 @price # `price` is not among
    * APPLY split(@raw,format('%s%s%s%s',timefmt(0),timefmt(0),timefmt(0),timefmt(0))) # to `split` are limited
    * APPLY matched_terms() AS t # `matched_terms` is unknown or not supported"#;

#[test]
fn steps_have_their_documented_results_with_and_without_shards() {
    check(STEPS, Request::aggregate);
}

#[test]
fn hybrid_queries_fuse_ranks_and_scores() {
    let lines = "
        SEARCH @brand:{none} VSIM @v $v KNN 2 K 2 PARAMS 2 v c # 2: 1 0.016393442623 / 2 0.0161290322581
        SEARCH hat|black SCORER DISMAX VSIM @v z KNN 2 K 1 COMBINE RRF 2 CONSTANT 0 LOAD 1 @name # 2: black dress / hat
        SEARCH shoes SCORER DISMAX YIELD_SCORE_AS t VSIM @v c RANGE 2 RADIUS 1 YIELD_SCORE_AS s \
            COMBINE LINEAR 6 ALPHA 0.5 BETA 2 YIELD_SCORE_AS c # 3: 1 2.5 1 1 / 2 1 0.5 / 0 0.5 1
        SEARCH the VSIM @v c FILTER @price>5 LOAD 2 @price @vector_distance \
            SORTBY 2 @price DESC LIMIT 0 2 # 3: 100 529 / 10 4
        SEARCH * VSIM @v c COMBINE RRF 2 WINDOW 9 GROUPBY 1 @brand REDUCE COUNT 0 # 3: acme 3 / zed 1 / nil 1
        SEARCH the VSIM @v c RANGE 2 RADIUS 1 FILTER @price>50|@price<5 LOAD 1 @price # 1: 3
        SEARCH the VSIM @v c RANGE 2 RADIUS 1 FILTER @price>50)|(@price<5 # `)|(@price<5`: expected the end
        SEARCH the VSIM @v c FILTER red)(shoes # `)(shoes`: expected the end
        SEARCH * VSIM @v $w # No such parameter `w`
        SEARCH * VSIM @name c # `name` is TEXT
        SEARCH * VSIM @v c SLOP 0 # `SLOP` is unknown or not supported
        SEARCH * VSIM @v c EXPLAINSCORE # `EXPLAINSCORE` is unknown or not supported";
    check(lines, Request::hybrid);
}

#[test]
fn tag_values_are_those_of_the_index() {
    check("raw # 5: a / acme / b / c / nil\nname # `name` is not a tag", |words| Request::tag_values(&words[0]));
}

/// Each line has an expression and its value.
const FUNCTIONS: &str = r#"
    log2(2^@price) + abs(-1) + ceil(0.2) + floor(0.7) + sqrt(4) + log(exp(1)) # 13
    -inf < 0 && !exists(@brand) == 0 # 1
    case(@price > 9, @name * 2, 'cheap') # cheap
    upper('été') # ÉTÉ
    lower("HELLO 'W'") # hello 'w'
    startswith(@name, 'red') + 2 * startswith(@name, 'dress') # 1
    contains('aaa', 'aa') # 2
    contains('abc', '') # 4
    strlen(@name) # 9
    substr('hello', 0, 3) # hel
    substr('hello', -2, -1) # lo
    substr('hello', 9, 2) #
    format('%s is 100%% %s', @price, to_str(1.5)) # 8 is 100% 1.5
    split('a, b;;c ', ',;') # [a,b,c]
    split('xax|bx', '|', 'x') # [a,b]
    timefmt(1517417144) # 2018-01-31T16:45:44Z
    timefmt(1517417144, '%a %d %b %Y, %j') # Wed 31 Jan 2018, 031
    parsetime('2018-01-31T16:45:44Z') # 1517417144
    parsetime('2018-02 +0100', '%Y-%m %z') # 1517439600
    parsetime('never', '%F') # nil
    minute(1517417144) # 1517417100
    hour(1517417144) # 1517414400
    day(1517417144) # 1517356800
    month(1517417144) # 1514764800
    format('%s %s %s', dayofweek(1517417144), dayofmonth(1517417144), dayofyear(1517417144)) # 3 31 30
    year(1517417144) + monthofyear(1517417144) # 2018
    year(1e30) # nil
    floor(geodistance(@at, '15.087269,37.502669')) # 166274
    geodistance(0, 0, 0, 1) == geodistance('0,1', 0, 0) # 1
    upper(NULL) # nil"#;

#[test]
fn functions_have_their_documented_results() {
    for line in FUNCTIONS.trim().lines() {
        let (expression, expected) = line.split_once(" #").unwrap();
        let request = Request::aggregate(&["*".into(), "APPLY".into(), expression.into()]).unwrap();
        let rows = catalog(2..3).run(&request).unwrap().rows;
        assert_eq!(show(&rows[0].fields.last().unwrap().1), expected.trim(), "{line}");
    }
}

/// More than [`BYTES_MAX`] as rows.
fn large_catalog(positions: impl Iterator<Item = usize>) -> Sample {
    let mut sample = Sample::empty(CATALOG);
    for position in positions {
        sample.set(position, &format!("brand=b{};price={position};note={}", position % 2, "x".repeat(2000)));
    }
    sample
}

#[test]
fn groups_and_pages_hold_only_what_they_need() {
    let shards = &mut [large_catalog(0..3000), large_catalog(3000..6000)];
    let mut run = |request: Result<Request>| table(run_in_shards(shards, &request.unwrap()));
    assert!(run(Request::aggregate(&words("* LOAD 1 note"))).contains("bytes of memory"));
    assert_eq!(run(Request::aggregate(&words("* LOAD * GROUPBY 1 @brand REDUCE COUNT 0"))), "2: b0 3000 / b1 3000");
    let note = "x".repeat(2000);
    let page = run(Request::aggregate(&words("* LOAD 1 note SORTBY 2 @price DESC LIMIT 2000 1")));
    assert_eq!(page, format!("6000: {note} 3999"));
    assert_eq!(run(Request::search(&words("* SORTBY price LIMIT 4000 1"))), format!("6000: b0 4000 {note}"));
}

#[test]
fn a_page_is_not_completed_with_a_row_that_has_changed_its_rank() {
    let request = Request::search(&words("* SORTBY price LIMIT 2 1")).unwrap();
    for (fields, is_completed) in [("price=10;name=new", true), ("price=1", false), ("", false)] {
        let mut sample = catalog(0..5);
        let found = sample.run_phase(&request, &Phase::Part { may_defer: true }).unwrap();
        let page = request.finish(found, BYTES_MAX, &mut |_| Ok(())).unwrap();
        sample.set(0, fields);
        let loaded = sample.run_phase(&request, &Phase::Load(vec!["0".into()])).unwrap();
        assert_eq!(request.complete(page, loaded, BYTES_MAX, &mut |_| Ok(())).unwrap().is_some(), is_completed);
    }
}

#[test]
fn batches_return_each_lasting_match_once() {
    for query in ["*", "@brand:{b1}"] {
        let mut sample = large_catalog(0..1000);
        let request = Request::aggregate(&words(&format!("{query} LOAD 1 note FILTER @price%2 WITHCURSOR"))).unwrap();
        let mut prices = vec![];
        let mut after = None;
        for batch in 0.. {
            let found = sample.run_phase(&request, &Phase::Batch { bytes: 50_000, after }).unwrap();
            after = found.next;
            let rows = request.finish(found, BYTES_MAX, &mut |_| Ok(())).unwrap().rows;
            assert!(rows.len() < 30);
            prices.extend(rows.iter().map(|row| row.get(b"price").to_number().unwrap() as usize));
            sample.set(2 * batch, "");
            sample.set(999 - 2 * batch, &format!("brand=b1;price={};note={}", 999 - 2 * batch, "y".repeat(2000)));
            if after.is_none() {
                break;
            }
        }
        assert_eq!(prices, Vec::from_iter((1..1000).step_by(2)));
    }
}
