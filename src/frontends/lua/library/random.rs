//! `math.random` on POSIX's `lrand48` generator, so that a seed gives the same numbers as in Redis.

use crate::vm::{Lua, Result};

pub(super) fn install(lua: &Lua) {
    lua.define("random", random);
    lua.define("randomseed", |lua| {
        let seed = lua.integer_argument(1)? as u32;
        lua.run_state().borrow_mut().random = (u64::from(seed) << 16) | 0x330e;
        Ok(0)
    });
}

fn next_fraction(state: &mut u64) -> f64 {
    *state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
    f64::from((*state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
}

fn random(lua: &Lua) -> Result<i32> {
    let fraction = next_fraction(&mut lua.run_state().borrow_mut().random);
    let bound = |index| lua.integer_argument(index).map(|bound| f64::from(bound as i32));
    let (low, high) = match lua.top() {
        0 => {
            lua.push_number(fraction);
            return Ok(1);
        }
        1 => (1.0, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err("wrong number of arguments".into()),
    };
    lua.require(low <= high, lua.top(), "interval is empty")?;
    lua.push_number((fraction * (high - low + 1.0)).floor() + low);
    Ok(1)
}
