//! The patterns of `w'…'`, in which `?` is any character, `*` is any number of them, and a backslash escapes.

use kv_core::allowance;

/// Takes at most the product of the two lengths in steps. A time limit ends it early, and then fails the whole search.
pub fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // What follows the last star, and the text that it was last tried on.
    let mut retry = None;
    loop {
        match (pattern, text) {
            ([], []) | ([b'*'], _) => return true,
            ([b'*', rest @ ..], _) => {
                pattern = rest;
                retry = Some((pattern, text));
            }
            ([b'?', rest @ ..], [_, ..]) => {
                pattern = rest;
                text = skip_character(text);
            }
            _ if let Some((byte, rest)) = first_literal(pattern)
                && text.first() == Some(&byte) =>
            {
                pattern = rest;
                text = &text[1..];
            }
            _ => {
                let Some((after_star, tried @ [_, ..])) = retry else { return false };
                if allowance::spend_time(1 + (after_star.len() - pattern.len()) / 16).is_err() {
                    return false;
                }
                pattern = after_star;
                text = skip_character(tried);
                retry = Some((pattern, text));
            }
        }
    }
}

fn first_literal(pattern: &[u8]) -> Option<(u8, &[u8])> {
    match pattern {
        [b'\\', byte, rest @ ..] | [byte, rest @ ..] => Some((*byte, rest)),
        [] => None,
    }
}

fn skip_character(text: &[u8]) -> &[u8] {
    let is_continuation = |byte: &&u8| **byte & 0xc0 == 0x80;
    &text[1 + text[1..].iter().take(3).take_while(is_continuation).count()..]
}
