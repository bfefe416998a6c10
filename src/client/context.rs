//! Causal contexts.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

/// A causal context: an opaque version vector of the writes that a read has seen.
///
/// A write with a context replaces exactly those writes. The text form is hexadecimal:
///
/// ```
/// use kv::client::Context;
///
/// let context = Context::from_bytes(vec![0x01, 0xff]);
/// assert_eq!(context.to_string(), "01ff");
/// assert_eq!("01ff".parse(), Ok(context));
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Context(Bytes);

/// The error from parsing a [`Context`]. Holds the rejected text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a valid context; pass all the hexadecimal digits that a read printed")]
pub struct BadContext(pub String);

impl Context {
    /// Wraps bytes from [`Context::as_bytes`]. The node validates them when they are used.
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Context {
        Context(bytes.into())
    }

    /// The encoded context, which can be stored and used later.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Context({self})")
    }
}

impl FromStr for Context {
    type Err = BadContext;

    fn from_str(text: &str) -> Result<Context, BadContext> {
        let bytes = hex::decode(text).ok().filter(|bytes| !bytes.is_empty());
        bytes.map(Context::from_bytes).ok_or_else(|| BadContext(text.into()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_round_trips(bytes in proptest::collection::vec(any::<u8>(), 1..50)) {
            let context = Context::from_bytes(bytes);
            prop_assert_eq!(context.to_string().to_uppercase().parse(), Ok(context.clone()));
            prop_assert_eq!(context.to_string().parse(), Ok(context));
        }
    }

    #[test]
    fn damaged_text_is_refused() {
        for text in ["", "0", "0g", "0x01", "01ff0", "ä"] {
            assert_eq!(text.parse::<Context>(), Err(BadContext(text.into())));
        }
    }
}
