//! The libraries of `FUNCTION LOAD`.
//!
//! An interpreter runs a library's top level once, and restores the resulting state after each call. To the rest of the
//! node, a call is a script whose shebang names the function.

use bytes::Bytes;
use kv_resp::Reply;
use serde::{Deserialize, Serialize};

use crate::{interpreter, shebang};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Library {
    pub name: String,
    pub source: Bytes,
    pub functions: Vec<Function>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Function {
    pub name: String,
    pub description: Option<Bytes>,
    pub flags: Vec<String>,
}

impl Library {
    /// Runs the top level of `source`, with the budget of a script.
    pub fn load(source: Bytes) -> Result<Library, Reply> {
        let (name, body) = shebang::split_library(&source)?;
        let functions = Vec::from_iter(items(&interpreter::list_functions(body)?).iter().filter_map(Function::parse));
        if functions.is_empty() {
            return Err(Reply::Error("ERR No functions registered".into()));
        }
        Ok(Library { name, source, functions })
    }

    /// The source from the newline of its shebang on.
    pub fn body(&self) -> Bytes {
        self.source.slice(self.source.iter().take_while(|byte| **byte != b'\n').count()..)
    }
}

impl Function {
    /// The first line of the script that calls the function. The rest is the body of its library.
    pub fn shebang(&self) -> String {
        format!("#!lua function={} flags={}\n", self.name, self.flags.join(","))
    }

    fn parse(registered: &Reply) -> Option<Function> {
        let bytes = |reply: &Reply| if let Reply::Bulk(bytes) = reply { Some(bytes.clone()) } else { None };
        let text = |reply: &Reply| String::from_utf8(bytes(reply)?.into()).ok();
        let [name, description, flags] = items(registered) else { return None };
        let flags = items(flags).iter().filter_map(text).collect();
        Some(Function { name: text(name)?, description: bytes(description), flags })
    }
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}
