mod aggregations;

use bytes::Bytes;
use kv_core::allowance::TimeLimit;

use crate::fuzz::{self, Sample};
use crate::text::{Analyzer, Pattern, PatternKind};
use crate::{FieldType, Matches, Request, Result, Schema, entries};

fn words(text: &str) -> Vec<Bytes> {
    text.split_whitespace().map(|word| word.to_owned().into()).collect()
}

fn search(sample: &mut Sample, query: &str, options: &str) -> Result<Matches> {
    sample.run(&Request::search(&[vec![query.to_owned().into()], words(options)].concat())?)
}

fn names(result: Result<Matches>) -> String {
    let names = |found: Matches| found.rows.iter().map(|row| row.name.escape_ascii().to_string()).collect();
    result.map_or_else(|error| error.to_string(), names)
}

/// Each line has a query, its options, and the names of the rows or a part of the error.
const QUERIES: &str = r#"
    * # # 01234
    * # SORTBY n DESC # 20143
    * # SORTBY t LIMIT 1 3 # 021
    @t:{ RED } # # 01
    @t:{big | blue\-green} # # 02
    @t:{"blue-green"} | @t:{''} | ismissing(@t) # # 234
    @t:{*ee*|bi*} # # 02
    -@t:{red} # # 234
    @t:{$p} # PARAMS 2 p red|big #
    $p # PARAMS 2 p * #
    @n:[(1 +inf] | @n:[-inf (-2] # # 12
    @n:[-$p $p] # PARAMS 2 p 2.5 # 01
    @n!=1 @n<=1000 # FILTER n 0 inf # 2
    @x:run # # 10
    @y:run # # 2
    running # VERBATIM INFIELDS 1 x # 1
    @y:dogs # INFIELDS 1 x #
    @x:(@y:dogs) # DIALECT 2 #
    @x|y:(@y:dogs) # DIALECT 2 # 0
    "the quick fox" # # 0
    quick\.ly | éclai* # SCORER DOCSCORE # 14
    %%eclar%% | *ogs # SORTBY n # 04
    fox ~dogs # # 02
    dogs=>{$weight:0.01} | éclair # # 40
    @x:"" # # 3
    the # #
    (@x:'foxes *uns') # # 0
    @x:'fox quick' # DIALECT 2 # 2
    @y:dogs fox # #
    @y:dogs fox # DIALECT 2 # 0
    @t:{red} @n:[1] | @n:[1000] # # 0
    @t:{red} @n:[1] | @n:[1000] # DIALECT 2 # 02
    @g:[13.4 52.5 870 km] # # 0
    @g:[13.4 52.5 880 km] | @g:[179.999 0 300 m] # # 014
    *=>[KNN 9 @v $p] # PARAMS 2 p cb # 210
    @t:{red} => [KNN 1 @v $p] # PARAMS 2 p cc # 1
    @v:[VECTOR_RANGE 5 $p]=>{$YIELD_DISTANCE_AS: d} # PARAMS 2 p cc SORTBY d # 21
    *=>[KNN 1 @v $p] # PARAMS 2 p c # blob size (1)
    @z:a # # Unknown field `z`
    @t:red # # `t` is TAG
    (a # # expected `)`
    @t:{$p} # PARAMS 2 p blue\-green # 2
    -@t:{$p} # PARAMS 2 p blue\-green # 0134
    $p # PARAMS 2 p \éclair #
    @x:$p # PARAMS 2 p quick\.ly # 1
    @x:"qui"* @y:*"og"* *"uns" # DIALECT 2 # 0
    @t:{"blue-"*} # DIALECT 2 # 2
    @y:* # SORTBY n # 024
    -@x:(*) # DIALECT 2 # 4
    @n:* -@g:* # DIALECT 2 # 2
    w'q??ck' -w'*n*g' # DIALECT 2 # 2
    w'?cl*r' | @t:{w'b*\-g?e*'} # DIALECT 2 SORTBY n # 24
    w'$p' # DIALECT 2 PARAMS 2 p d*s # 0
    quick runs # SLOP 0 VERBATIM #
    quick runs # SLOP 1 VERBATIM # 0
    fox quick # SLOP 0 SORTBY n # 02
    fox quick # SLOP 0 INORDER # 2
    runs (quick|dogs) @t:{red} # SLOP 1 VERBATIM DIALECT 2 # 0
    fox dogs # SLOP 1 #
    fox dogs # SLOP 2 # 0
    fox dogs # INORDER # 0
    (quick fox)=>{$inorder:true} # # 0
    (runs quick)=>{$slop:1; $inorder:false} # SLOP 0 INORDER VERBATIM # 0
    "quick runs"=>{$slop:1} # # 0
    fox | éclair # INKEYS 4 4 2 9 1 SORTBY n # 24
    *=>[KNN 1 @v $p EF_RUNTIME 50]=>{$SHARD_K_RATIO: 0.5} # PARAMS 2 p cc # 2
    @g:[WITHIN $p] # # `WITHIN` is unknown or not supported
    fox # WITHSORTKEYS # `WITHSORTKEYS` is unknown or not supported
    fox=>{$phonetic:true} # # `PHONETIC` is unknown or not supported"#;

#[test]
fn queries_have_their_documented_meaning() {
    for line in QUERIES.trim().lines() {
        let [query, options, expected] = Vec::from_iter(line.split('#').map(str::trim))[..] else { panic!("{line}") };
        let found = names(search(&mut Sample::new(), query, options));
        assert!(found == expected || expected.contains(' ') && found.contains(expected), "{line}: {found}");
        fuzz::check(format!("{query}\n{}", options.replace(' ', "\n")).trim().as_bytes());
    }
}

#[test]
fn bm25_follows_its_formula() {
    // One of five documents has the word, in a field of weight 2. It has 5 of the 12 words.
    let expected = 4f64.ln() * 2.0 * 2.2 / (2.0 + 1.2 * (0.25 + 0.75 * 5.0 / 2.4));
    assert!((search(&mut Sample::new(), "dogs", "").unwrap().rows[0].score - expected).abs() < 1e-12);
}

#[test]
fn aggregations_compute_group_and_sort() {
    let run = |text: &str| {
        let rows = Sample::new().run(&Request::aggregate(&words(text)).unwrap()).unwrap().rows;
        let cells = rows.iter().flat_map(|row| &row.fields).map(|(_, cell)| cell.to_text().unwrap_or("nil".into()));
        String::from_utf8(Vec::from_iter(cells).join(&b' ')).unwrap()
    };
    assert_eq!(run("@n:[1] APPLY 10-@n-2*3^2/(1+2) AS a LOAD 1 __key"), "0 1 3");
    assert_eq!(run("* FILTER @n>5||@t=='red'&&!exists(@y) SORTBY 2 @n ASC MAX 1"), "-2.5 red");
    assert_eq!(
        run("* APPLY @n>0 AS p GROUPBY 1 @p REDUCE COUNT 0 REDUCE AVG 1 n SORTBY 2 @p DESC"),
        "1 2 500.5 0 3 -2.5"
    );
}

#[test]
fn a_query_costs_as_much_as_its_most_selective_condition() {
    let mut sample = Sample::new();
    let queries = ["@t:{all} @n:[20 29]", "@n:[0 inf] common @t:{big}", "(@t:{all} | common) -@n:[7 inf] fox", "*"];
    let costs = [10..300, 300..3000].map(|positions| {
        for position in positions {
            sample.set(position, &format!("t=all;n={position};x=common"));
        }
        queries.map(|query| search(&mut sample, query, "").map(|_| sample.spent).unwrap())
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn an_exclusive_bound_excludes_an_infinity() {
    let mut sample = Sample::new();
    sample.set(6, "n=inf");
    sample.set(7, "n=-inf");
    let queries = ["@n:[inf inf]", "@n:[(inf inf]", "@n:[-inf -inf]", "@n:[-inf (-inf]"];
    assert_eq!(queries.map(|query| names(search(&mut sample, query, ""))), ["6", "", "7", ""]);
}

#[test]
fn long_terms_are_compared_whole_and_deletes_leave_no_entries() {
    let mut sample = Sample::new();
    let long = "z".repeat(300);
    sample.set(6, &format!("t={long}b;x={long}b"));
    sample.set(7, &format!("t={long}a;x={long}a"));
    for query in ["@t:{#a}", "@t:{#a*}", "@t:{*za}", "#a", "#a*", "*za"] {
        assert_eq!(names(search(&mut sample, &query.replace('#', &long), "")), "7", "{query}");
    }
    assert_eq!(names(search(&mut sample, "zz*", "SORTBY t")), "76");
    for position in 0..8 {
        sample.set(position, "");
    }
    assert_eq!(Vec::from_iter(sample.entries.keys()), [entries::STATISTICS]);
    assert_eq!(entries::Statistics::read(&mut sample).unwrap().bytes, 0);
}

#[test]
fn a_query_beyond_a_limit_is_an_error() {
    let mut sample = Sample::new();
    sample.set(6, &format!("x={};z={}", String::from_iter((0..1000).map(|n| format!("w{n} "))), "z".repeat(1 << 20)));
    for (query, error) in [
        ("(".repeat(10_000), "levels of nesting"),
        ("-".repeat(10_000), "levels of nesting"),
        ("b|".repeat(40_000), "conditions"),
        ("* ".repeat(40_000), "conditions"),
        ("ismissing(@t) ".repeat(40_000), "conditions"),
        ("-~b ".repeat(11_000), "conditions"),
        ("(b)=>{$weight:2} ".repeat(17_000), "conditions"),
        ("w* ".repeat(60), "expands to over"),
        ("w1".into(), "bytes of memory"),
    ] {
        assert!(names(search(&mut sample, &query, "")).contains(error), "{error}");
    }
}

#[test]
fn many_long_words_do_not_count_as_expansions() {
    let mut sample = Sample::new();
    for position in 10..1100 {
        sample.set(position, &format!("x={position}{}", "z".repeat(300)));
    }
    sample.set(6, &format!("x={}needle", "z".repeat(300)));
    assert_eq!(names(search(&mut sample, "*eedl* | *ogs", "SORTBY n")), "06");
}

#[test]
fn a_time_limit_stops_a_wildcard_within_one_word() {
    let pattern = Pattern { text: format!("*{}b", "a".repeat(200)).into(), kind: PatternKind::Wildcard };
    let word = format!("{}b", "a".repeat(10_000));
    assert!(pattern.matches(word.as_bytes(), &Analyzer::default()));
    let limit = TimeLimit::start(|| true);
    assert!(!pattern.matches(word.as_bytes(), &Analyzer::default()) && limit.is_exceeded());
}

fn returned_text(sample: &mut Sample, query: &str, options: &str) -> String {
    let found = search(sample, query, &format!("RETURN 1 x DIALECT 2 {options}")).unwrap();
    let texts = found.rows.iter().flat_map(|row| &row.fields).filter_map(|(_, cell)| cell.to_text());
    String::from_utf8(Vec::from_iter(texts).join(&b'/')).unwrap()
}

#[test]
fn hits_are_highlighted_and_summarized() {
    let mut sample = Sample::empty("SCHEMA x TEXT y TEXT");
    sample.set(0, "x=One two  Kings\nrun, three four five six seven eight the king nine;y=other");
    for (query, options, expected) in [
        ("king", "HIGHLIGHT", "One two  <b>Kings</b>\nrun, three four five six seven eight the <b>king</b> nine"),
        ("king", "HIGHLIGHT TAGS [ ] SUMMARIZE LEN 3", "two [Kings] run... the [king] nine... "),
        ("king run*", "SUMMARIZE FIELDS 1 x FRAGS 1 LEN 4 SEPARATOR | HIGHLIGHT FIELDS 1 y", "two Kings run, three|"),
        ("nine | -one | @y:two", "SUMMARIZE LEN 1 HIGHLIGHT", "<b>nine</b>... "),
        ("other", "SUMMARIZE LEN 1 HIGHLIGHT", "One two Kings"),
    ] {
        assert_eq!(returned_text(&mut sample, query, options), expected);
    }
    assert!(names(search(&mut sample, "king", "HIGHLIGHT FIELDS 1 z")).contains("`z` is not in schema"));
}

#[test]
fn any_part_of_a_chinese_text_is_found() {
    let mut sample = Sample::empty("LANGUAGE chinese SCHEMA x TEXT");
    let texts = ["我住在北京市，用Redis数据库。", "南京，市场 running", "京"];
    for (position, text) in texts.iter().enumerate() {
        sample.set(position, &format!("x={text}"));
    }
    for (query, expected) in [
        ("北京", "0"),
        ("京市", "0"),
        ("京", "012"),
        ("库", "0"),
        ("北京市场", ""),
        ("京々", ""),
        ("*住在北*", "0"),
        ("用redis数据", "0"),
        ("市 -北京 runs", "1"),
        ("(住在 北京)=>{$slop:0} | (南京 市场)=>{$slop:0}", "01"),
        ("(我住 北京)=>{$slop:0}", ""),
    ] {
        assert_eq!(names(search(&mut sample, query, "SCORER DOCSCORE DIALECT 2")), expected, "{query}");
    }
    assert!(names(search(&mut sample, "w'北?市'", "DIALECT 2")).contains("do not support Chinese"));
    assert_eq!(returned_text(&mut sample, "北京市 数", "HIGHLIGHT TAGS [ ]"), "我住在[北京市]，用Redis[数]据库。");
}

#[test]
fn a_filter_decides_which_keys_are_documents() {
    let mut sample = Sample::empty("FILTER @n>9&&@kind=='a'||startswith(@__key,'7') SCHEMA size AS n NUMERIC");
    for (position, fields) in [(0, "size=10;kind=a"), (1, "size=9;kind=a"), (2, "size=10"), (7, "other=1")] {
        sample.set(position, fields);
    }
    assert_eq!(names(search(&mut sample, "*", "")), "07");
    sample.set(0, "size=10;kind=b");
    sample.set(1, "size=11;kind=a");
    assert_eq!(names(search(&mut sample, "*", "")), "71");
    assert_eq!(entries::Statistics::read(&mut sample).unwrap().failures, 0);
}

#[test]
fn an_alteration_only_adds_fields() {
    let alter = |text: &str| Schema::alter(&words("SCHEMA a TAG"), &words(text)).map_err(|error| error.to_string());
    assert_eq!(alter("SCHEMA ADD b TEXT"), Ok(words("SCHEMA a TAG b TEXT")));
    for refused in ["SCHEMA ADD a TEXT", "SCHEMA ADD SORTABLE b TEXT", "SCHEMA ADD SORTABLE", "SCHEMA DROP a"] {
        assert!(alter(refused).is_err(), "{refused}");
    }
}

#[test]
fn every_cpu_computes_the_textbook_distances() {
    let left = Vec::from_iter((0..75).map(|at| f64::from(at).sin()));
    let right = Vec::from_iter((0..75).map(|at| f64::from(at * at).cos()));
    let dot = |left: &[f64], right: &[f64]| left.iter().zip(right).map(|(left, right)| left * right).sum::<f64>();
    let [both, lefts, rights] = [dot(&left, &right), dot(&left, &left), dot(&right, &right)];
    let metrics =
        [("L2", lefts + rights - 2.0 * both), ("IP", 1.0 - both), ("COSINE", 1.0 - both / (lefts * rights).sqrt())];
    for (metric, expected) in metrics {
        for (element, error) in [("FLOAT32", 1e-4), ("FLOAT64", 1e-12)] {
            let definition = format!("SCHEMA v VECTOR FLAT 6 TYPE {element} DIM 75 DISTANCE_METRIC {metric}");
            let FieldType::Vector(kind) = &Schema::parse(&words(&definition)).unwrap().fields[0].kind else { panic!() };
            let [left, right] = [&left, &right].map(|vector| kind.pack(vector).unwrap());
            assert!((kind.distance(&left, &right) - expected).abs() < error, "{definition}");
            assert_eq!(kind.distance(&left, &right), kind.portable_distance(&left, &right));
        }
    }
}
