//! The macros that declare enums for fields.

/// Declares enums that are encoded as one byte. An unknown code is an error.
macro_rules! coded {
    (@name $variant:ident) => { stringify!($variant) };
    (@name $variant:ident $text:literal) => { $text };
    ($($(#[$doc:meta])* $name:ident {
        $($(#[$variant_doc:meta])* $variant:ident = $code:literal $(=> $text:literal)?,)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$variant_doc])* #[doc = concat!("Code ", stringify!($code), ".")] $variant = $code,)*
        }

        impl $name {
            /// All values.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The value with this code on the wire.
            #[must_use]
            pub fn from_code(code: i8) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| *value as i8 == code)
            }

            /// The printed name.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $crate::codec::coded!(@name $variant $($text)?),)* }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.name())
            }
        }

        const _: () = {
            use $crate::codec::{DecodeError, EncodeError, Field, Prefixed, Reader, Writer};

            impl Field for $name {
                fn decode(reader: &mut Reader, _: i16, _: bool) -> Result<Self, DecodeError> {
                    let position = reader.position();
                    let found = i8::decode(reader, 0, false)?;
                    Self::from_code(found).ok_or(DecodeError::UnknownVariant { position, found })
                }

                fn encode(&self, writer: &mut Writer, _: i16, _: bool) -> Result<(), EncodeError> {
                    (*self as i8).encode(writer, 0, false)
                }
            }

            impl Prefixed for $name {}
        };
    )*};
}

/// Declares enums whose variants have fields. A value is encoded as one tagged field (KIP-482).
///
/// The macro adds the variant `Other`, which has no tagged field. A value with an unknown tag or
/// code is decoded as `Other`, so a release can add variants. It cannot change their fields.
macro_rules! variants {
    ($($(#[$doc:meta])* $name:ident {
        $($(#[$variant_doc:meta])* $tag:literal => $variant:ident $({ $($field:ident: $type:ty),* })?,)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs, reason = "most names need no comment")]
        pub enum $name {
            $($(#[$variant_doc])* $variant $({ $($field: $type),* })?,)*
            /// This release has no variant for it.
            Other,
        }

        impl $name {
            /// The number of the variant on the wire.
            #[must_use]
            pub fn tag(&self) -> Option<u32> {
                match self {
                    $(Self::$variant { .. } => Some($tag),)*
                    Self::Other => None,
                }
            }
        }

        #[allow(unused_mut, unused_variables, reason = "some enums have no fields")]
        const _: () = {
            use $crate::codec::{DecodeError, EncodeError, Field, Reader, Writer};

            #[deny(unreachable_patterns, reason = "each variant has its own tag")]
            fn decode_variant(tag: u32, reader: &mut Reader, version: i16) -> Result<$name, DecodeError> {
                Ok(match tag {
                    $($tag => $name::$variant $({ $($field: Field::decode(reader, version, true)?),* })?,)*
                    _ => $name::Other,
                })
            }

            impl Field for $name {
                fn decode(reader: &mut Reader, version: i16, _: bool) -> Result<Self, DecodeError> {
                    let mut found = Self::Other;
                    reader.tagged_fields(&mut |tag, reader| {
                        found = match decode_variant(tag, reader, version) {
                            Err(DecodeError::UnknownVariant { .. }) => Self::Other,
                            decoded => decoded?,
                        };
                        Ok(found != Self::Other)
                    })?;
                    Ok(found)
                }

                fn encode(&self, writer: &mut Writer, version: i16, _: bool) -> Result<(), EncodeError> {
                    let mut content = Writer::new();
                    match self {
                        $(Self::$variant $({ $($field),* })? => {
                            $($(Field::encode($field, &mut content, version, true)?;)*)?
                        })*
                        Self::Other => {}
                    }
                    writer.unsigned_varint(self.tag().is_some().into());
                    if let Some(tag) = self.tag() {
                        writer.unsigned_varint(tag);
                        writer.unsigned_varint(content.len() as u32);
                        writer.append(content);
                    }
                    Ok(())
                }
            }
        };
    )*};
}

pub(crate) use {coded, variants};
