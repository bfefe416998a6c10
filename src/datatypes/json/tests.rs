//! Updates against a model that edits `serde_json` values by JSON Pointer, and the dialects and limits of paths.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Model, json};

use super::*;

const BYTES_MAX: usize = 1 << 20;

fn select(document: &str, path: &str) -> Result<String> {
    let budget = &mut Budget::default();
    let root = Value::parse(document.as_bytes())?;
    let found = Path::parse(path.as_bytes(), budget)?.select(&root, budget)?;
    Ok(String::from_utf8(Value::Array(found.into_iter().cloned().collect()).to_text(BYTES_MAX)?).unwrap())
}

#[test]
fn order_and_numbers_survive() {
    let text = r#"{"z":1.0,"a":18446744073709551615,"m":[1e30,-0.0,0.30000000000000004,5e-324],"é\n":"\u0001"}"#;
    assert_eq!(select(text, "$").unwrap(), format!("[{text}]"));
    assert_eq!(select(r#"{ "b":1, "a":2, "b":3 }"#, ".").unwrap(), r#"[{"b":3,"a":2}]"#);
}

#[test]
fn integer_arithmetic_is_exact_or_fails() {
    let add = |left: u64, right| Arithmetic::Add.apply(left.into(), Number::Integer(right)).ok();
    assert_eq!(add(u64::MAX, -1), Some(Number::Unsigned(u64::MAX - 1)));
    assert_eq!(add(1 << 63, -1), Some(Number::Integer(i64::MAX)));
    assert_eq!(add(u64::MAX, 1), None);
}

#[test]
fn both_dialects_select_their_matches() {
    let document = r#"{"a":[1,2.0,"x",{"a":4}],"a-b":5,"1":6,"x:y":7,"$z":8}"#;
    for (paths, expected) in [
        ("a[0] .a[0] $.a.[0] ['a'][-4] $.a[:1] $.a[?(@<2)]", "[1]"),
        ("$.a[0,2] $.a[::2] $.a[?@==1||@=~'^X|x']", r#"[1,"x"]"#),
        ("$.a..a $.a[*].a $..[?(@.a<$.1&&!@.b)].a", "[4]"),
        ("$.a[?(@==2)]", "[2.0]"),
        ("$.a-b", "[5]"),
        ("$.x:y", "[7]"),
        ("$z", "[8]"),
        ("$.a[4] $.a[3:1] $.a.0 $[0]", "[]"),
    ] {
        for path in paths.split(' ') {
            assert_eq!(select(document, path).unwrap(), expected, "{path}");
        }
    }
    for path in ["", "$.", "$..", "$[", "$[a]", "$['a]", "$[::0]", "$[?(@>)]", "a b"] {
        assert!(matches!(select(document, path), Err(Error::Path(..))), "{path}");
    }
    fuzz::seeds().iter().for_each(|seed| fuzz::check(seed));
}

#[test]
fn depth_size_and_work_are_limited() {
    let deep = "[".repeat(DEPTH_MAX) + &"]".repeat(DEPTH_MAX);
    assert!(Value::parse(format!("[{deep}]").as_bytes()).is_err());
    assert_eq!(select(&deep, "$"), Err(Error::TooDeep));
    assert_eq!(select(&deep, "$..*..*..*..*..*"), Err(Error::TooMuchWork));
    assert_eq!(select(&deep, "$..[?$..[?$..[?$..[?$..*]]]]"), Err(Error::TooMuchWork));
    assert!(matches!(select("1", &format!("$[?{}", "(".repeat(9000))), Err(Error::Path(..))));
    assert_eq!(select(&format!("[{}0]", "{},".repeat(900_000)), "$"), Err(Error::TooManyValues));
    let mut editor = Editor::new(Value::parse(deep.as_bytes()).unwrap(), 1000);
    assert_eq!(editor.root.to_text(1000).unwrap(), deep.as_bytes());
    let all = Path::parse(b"$..*", &mut editor.budget).unwrap();
    assert_eq!(editor.insert(&all, None, &[Value::String("x".repeat(100).into())]), Err(Error::TooLarge(1000)));
}

#[test]
fn a_counted_repetition_costs_as_much_as_its_states() {
    let document = json!(vec!["note ".repeat(30); 1000]).to_string();
    assert_eq!(select(&document, "$[?@=~'^[0-9]{2}']").unwrap(), "[]");
    assert_eq!(select(&document, "$[?@=~'(a{30}){30}']"), Err(Error::TooMuchWork));
}

fn random_value(rng: &mut SmallRng, depth: u32) -> Model {
    match rng.random_range(if depth == 0 { 0..4 } else { 0..16 }) {
        0 => Model::Null,
        1 => json!(rng.random::<bool>()),
        2 => json!(rng.random_range(-2..3)),
        3 => json!("é"),
        4..10 => (0..rng.random_range(0..4)).map(|_| random_value(rng, depth - 1)).collect(),
        _ => (0..3).map(|_| (*["a", "b", "c"].choose(rng).unwrap(), random_value(rng, depth - 1))).collect(),
    }
}

/// Every value's steps from the root, in document order.
fn pointers(value: &Model) -> Vec<String> {
    let steps = "012abc".chars().filter_map(|step| Some((step, value.pointer(&format!("/{step}"))?)));
    let below = steps.flat_map(|(step, child)| pointers(child).into_iter().map(move |rest| format!("/{step}{rest}")));
    std::iter::once(String::new()).chain(below).collect()
}

fn merged(target: &Model, patch: &Model) -> Model {
    let Model::Object(changes) = patch else { return patch.clone() };
    let mut members = target.as_object().cloned().unwrap_or_default();
    for (name, change) in changes {
        let old = members.remove(name).unwrap_or_default();
        members.extend((!change.is_null()).then(|| (name.clone(), merged(&old, change))));
    }
    members.into()
}

fn update_model(model: &mut Model, pointer: &str, operation: &str, operand: &Model) {
    let (parent, step) = pointer.rsplit_once('/').unwrap();
    match (operation, model.pointer_mut(if operation == "delete" { parent } else { pointer }).unwrap()) {
        ("delete", Model::Array(elements)) => drop(elements.remove(step.parse().unwrap())),
        ("delete", Model::Object(members)) => drop(members.remove(step)),
        ("set", value) => *value = operand.clone(),
        ("merge", value) => *value = merged(value, operand),
        ("clear", Model::Array(elements)) => elements.clear(),
        ("clear", Model::Object(members)) => members.clear(),
        ("clear", Model::Number(number)) => *number = 0.into(),
        ("add", Model::Number(number)) => *number = (number.as_i64().unwrap() + 3).into(),
        ("toggle", Model::Bool(flag)) => *flag = !*flag,
        ("append", Model::String(text)) => text.push('"'),
        ("insert", Model::Array(elements)) => elements.insert(0, operand.clone()),
        ("pop", Model::Array(elements)) => *elements = elements.iter().skip(1).cloned().collect(),
        ("trim", Model::Array(elements)) => *elements = elements.get(1).into_iter().cloned().collect(),
        _ => {}
    }
}

#[test]
fn updates_match_a_model() {
    // Each segment with a pattern for the pointers that it selects.
    let segments = [
        (".a", "/a"),
        ("['c','b']", "/[bc]"),
        ("[2,0]", "/[02]"),
        ("[1:]", "/[12]"),
        (".*", "/."),
        ("..a", ".*/a"),
        ("..*", ".*/."),
    ];
    let rng = &mut SmallRng::seed_from_u64(1);
    let mut changed = 0;
    for operation in "delete set merge clear add toggle append insert pop trim".split(' ').cycle().take(8000) {
        let parents = rng.random_range(0..2);
        let chosen = segments[..5].sample(rng, parents).chain(segments.choose(rng));
        let (path_text, pattern): (String, String) = chosen.copied().unzip();
        let pattern = regex_lite::Regex::new(&format!("^{pattern}$")).unwrap();
        let mut model = random_value(rng, 4);
        let operand = random_value(rng, 2);
        let before = model.to_string();
        for pointer in pointers(&model).iter().rev().filter(|pointer| pattern.is_match(pointer)) {
            update_model(&mut model, pointer, operation, &operand);
        }

        let operand_text = operand.to_string();
        let operand = Value::parse(operand_text.as_bytes()).unwrap();
        let mut editor = Editor::new(Value::parse(before.as_bytes()).unwrap(), BYTES_MAX);
        let path = &Path::parse(path_text.as_bytes(), &mut editor.budget).unwrap();
        let result = match operation {
            "delete" => editor.delete(path).map(drop),
            "set" => editor.set(path, &operand, Some(true)).map(drop),
            "merge" if select(&before, &path_text).unwrap() == "[]" => Ok(()),
            "merge" => editor.merge(path, &operand).map(drop),
            "clear" => editor.clear(path).map(drop),
            "add" => editor.calculate(path, Arithmetic::Add, Number::Integer(3)).map(drop),
            "toggle" => editor.toggle(path).map(drop),
            "append" => editor.append_text(path, "\"").map(drop),
            "insert" => editor.insert(path, Some(0), &[operand]).map(drop),
            "pop" => editor.pop(path, -9).map(drop),
            _ => editor.trim(path, 1, 1).map(drop),
        };
        let after = result.and_then(|()| editor.root.to_text(BYTES_MAX)).unwrap();
        assert_eq!(serde_json::from_slice::<Model>(&after).unwrap(), model, "{operation} {path_text} in {before}");
        assert!(editor.is_changed || after == before.as_bytes());
        changed += usize::from(editor.is_changed);
    }
    assert!(changed > 1000, "{changed}");
}
