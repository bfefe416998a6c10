//! Adds the variant `Extension` to the messages of a client connection, whose released enums cannot gain one.

use std::fmt;
use std::marker::PhantomData;

use kv_core::request::Failure;
use serde::de::value::{BorrowedBytesDeserializer, EnumAccessDeserializer};
use serde::de::{DeserializeSeed, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::client::{ClientResponse, EncodedRequest};
use crate::message::{ToClient, ToNode};

pub type RequestEnvelope = Envelope<ToNode, EncodedRequest>;
pub type ResponseEnvelope = Envelope<ToClient, Result<Box<ClientResponse>, Failure>>;

#[derive(Debug, Serialize)]
pub enum Envelope<M, B> {
    /// Since version 7.
    Extension { id: u64, body: B },
    /// Encoded exactly like the message itself.
    #[serde(untagged)]
    Released(M),
}

impl<M, B> From<M> for Envelope<M, B> {
    fn from(message: M) -> Self {
        Envelope::Released(message)
    }
}

/// The derived implementation would buffer every message before it decodes it.
impl<'de, M: Deserialize<'de>, B: Deserialize<'de>> Deserialize<'de> for Envelope<M, B> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_enum("Envelope", &[], EnvelopeVisitor(PhantomData))
    }
}

struct EnvelopeVisitor<M, B>(PhantomData<(M, B)>);

impl<'de, M: Deserialize<'de>, B: Deserialize<'de>> Visitor<'de> for EnvelopeVisitor<M, B> {
    type Value = Envelope<M, B>;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a message")
    }

    #[inline(always)]
    fn visit_enum<A: EnumAccess<'de>>(self, message: A) -> Result<Self::Value, A::Error> {
        let (name, content) = message.variant::<&[u8]>()?;
        if name == b"Extension" {
            return content.newtype_variant().map(|(id, body)| Envelope::Extension { id, body });
        }
        M::deserialize(EnumAccessDeserializer::new(NamedVariant { name, content })).map(Envelope::Released)
    }
}

/// A variant whose name has already been read.
struct NamedVariant<'de, V> {
    name: &'de [u8],
    content: V,
}

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for NamedVariant<'de, V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        Ok((seed.deserialize(BorrowedBytesDeserializer::new(self.name))?, self.content))
    }
}
