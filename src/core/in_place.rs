//! Builds a large value where it will stay.
//!
//! `Vec::push` and `Box::new` get their value first and allocate afterwards. The allocation can unwind, so the compiler
//! keeps the value on the stack until then, and copies it. These macros allocate first.

/// `Vec::push`, for a `&mut Vec`.
#[macro_export]
macro_rules! push_in_place {
    ($list:expr, $value:expr) => {{
        let list: &mut Vec<_> = $list;
        // After a loop, the compiler knows that `push` need not allocate.
        while list.len() == list.capacity() {
            list.reserve(1);
        }
        list.push($value);
    }};
}

/// `Box::new`.
#[macro_export]
macro_rules! box_in_place {
    ($value:expr) => {
        Box::write(Box::new_uninit(), $value)
    };
}
