//! The fuzz target. An input is a path, which is searched and updated in a fixed document.

use crate::{Budget, Editor, Path, Value};

const DOCUMENT: &str = r#"{"a":[1,2.5,"x",null,[true,{"a":{}}]],"b":{"a":"é","a-b":-7,"1":[]},"p":"^x"}"#;
const BYTES_MAX: usize = 1 << 16;

pub fn check(input: &[u8]) {
    let Ok(path) = Path::parse(input, &mut Budget::default()) else { return };
    let root = Value::parse(DOCUMENT.as_bytes()).expect("the document is valid");
    let Ok(matches) = path.select(&root, &mut Budget::default()) else { return };
    let mut editor = Editor::new(root.clone(), BYTES_MAX);
    if let Ok(deleted) = editor.delete(&path) {
        assert!(deleted <= matches.len() && (deleted > 0) == (editor.root != root));
    }
    let updated = editor.set(&path, &root, None).and_then(|_| editor.pop(&path, 0));
    if let Ok(text) = updated.and_then(|_| editor.root.to_text(BYTES_MAX)) {
        assert_eq!(Value::parse(&text), Ok(editor.root));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let paths = [
        "b.a-b",
        ".a.[4][-1]..*",
        r#"$["a",'b\''][0,1:9:2,*]"#,
        "$..[?(@.a == 'é' || !(@ >= -2.5e0 && @ != null))]",
        r#"$.a[?(@ =~ $.p && @ =~ "(?i)\w{1,3}" || @[?@.a])]"#,
    ];
    paths.map(Vec::from).into()
}
