//! `cjson`: the interface of Lua CJSON 2.1.0.
//!
//! serde_json does not fit: Lua strings need not be UTF-8, and scripts depend on CJSON's numbers and error messages.

mod decode;
mod encode;

use std::ops::RangeInclusive;

use super::super::run_state::JsonSettings;
use super::super::vm::{Error, Function, Lua, Result, Value, upvalue};

const SWITCH: Domain = Domain::Words(&["off", "on"]);
const COUNT: Domain = Domain::Integers(0..=i32::MAX);
const DEPTH: Domain = Domain::Integers(1..=i32::MAX);

/// Each has one upvalue: the index of its module's settings.
const FUNCTIONS: &[(&str, Function)] = &[
    ("encode", |lua| convert(lua, encode::encode)),
    ("decode", |lua| convert(lua, decode::decode)),
    ("new", new_module),
    ("encode_max_depth", |lua| configure(lua, &[(DEPTH, |all| &mut all.encode_max_depth)])),
    ("decode_max_depth", |lua| configure(lua, &[(DEPTH, |all| &mut all.decode_max_depth)])),
    ("encode_keep_buffer", |lua| configure(lua, &[(SWITCH, |all| &mut all.keep_buffer)])),
    ("encode_number_precision", |lua| configure(lua, &[(Domain::Integers(1..=14), |all| &mut all.number_precision)])),
    ("decode_invalid_numbers", |lua| configure(lua, &[(SWITCH, |all| &mut all.decode_invalid_numbers)])),
    ("decode_array_with_array_mt", |lua| configure(lua, &[(SWITCH, |all| &mut all.decode_array_with_array_mt)])),
    ("encode_invalid_numbers", |lua| {
        configure(lua, &[(Domain::Words(&["off", "on", "null"]), |all| &mut all.encode_invalid_numbers)])
    }),
    ("encode_sparse_array", |lua| {
        configure(
            lua,
            &[
                (SWITCH, |all| &mut all.sparse_convert),
                (COUNT, |all| &mut all.sparse_ratio),
                (COUNT, |all| &mut all.sparse_safe),
            ],
        )
    }),
];

/// The values that a setting accepts.
enum Domain {
    Integers(RangeInclusive<i32>),
    /// The first two can also be given as booleans.
    Words(&'static [&'static str]),
}

type Setting = (Domain, fn(&mut JsonSettings) -> &mut i32);

pub(super) fn install(lua: &Lua) {
    fill_module(lua, 0);
}

fn fill_module(lua: &Lua, module: usize) {
    for (name, function) in FUNCTIONS {
        lua.push_number(module as f64);
        lua.push_function(*function, 1);
        lua.set_field(name);
    }
    lua.push_null();
    lua.set_field("null");
    for (name, text) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        lua.push_str(text);
        lua.set_field(name);
    }
}

fn new_module(lua: &Lua) -> Result<i32> {
    lua.charge(500)?;
    let modules = &mut lua.run_state().borrow_mut().json;
    lua.check_memory(size_of_val(&modules[..]))?;
    modules.resize(modules.len().max(1) + 1, JsonSettings::default());
    lua.push_table();
    fill_module(lua, modules.len() - 1);
    Ok(1)
}

fn convert(lua: &Lua, convert: fn(&Lua, JsonSettings) -> Result) -> Result<i32> {
    lua.require(lua.top() == 1, 1, "expected 1 argument")?;
    let module = lua.number_argument(upvalue(1))? as usize;
    let settings = lua.run_state().borrow().json.get(module).copied().unwrap_or_default();
    convert(lua, settings).map(|()| 1)
}

/// Changes the settings for which there is an argument, and returns the values of all.
fn configure(lua: &Lua, settings: &[Setting]) -> Result<i32> {
    let count = settings.len() as i32;
    lua.require(lua.top() <= count, count + 1, "found too many arguments")?;
    lua.set_top(count);
    let module = lua.number_argument(upvalue(1))? as usize;
    let modules = &mut lua.run_state().borrow_mut().json;
    modules.resize(modules.len().max(module + 1), JsonSettings::default());
    for (index, (domain, field)) in (1..).zip(settings) {
        let value = field(&mut modules[module]);
        if lua.get(index) != Value::Nil {
            *value = parse_setting(lua, index, domain)?;
        }
        match domain {
            Domain::Integers(_) => lua.push_number((*value).into()),
            Domain::Words(_) if *value <= JsonSettings::ON => lua.push_boolean(*value == JsonSettings::ON),
            Domain::Words(words) => lua.push_str(words[*value as usize]),
        }
    }
    Ok(count)
}

fn parse_setting(lua: &Lua, index: i32, domain: &Domain) -> Result<i32> {
    match (domain, lua.get(index)) {
        (Domain::Integers(range), _) => {
            let value = lua.integer_argument(index)? as i32;
            let expected = format!("expected integer between {} and {}", range.start(), range.end());
            lua.require(range.contains(&value), 1, &expected).map(|()| value)
        }
        (Domain::Words(_), Value::Boolean(is_on)) => Ok(is_on.into()),
        (Domain::Words(words), _) => {
            let given = lua.bytes_argument(index)?;
            let quoted = String::from_utf8_lossy(&given[..given.len().min(256)]);
            let position = words.iter().position(|word| word.as_bytes() == given);
            position.map(|at| at as i32).ok_or_else(|| Error::Argument(index, format!("invalid option '{quoted}'")))
        }
    }
}
