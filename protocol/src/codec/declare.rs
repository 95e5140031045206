//! The macro that declares a message once, with the versions of each field.

/// Declares structs in Kafka's encoding: requests, responses and stored records.
///
/// ```text
/// message! {
///     /// The response to LeaveGroup.
///     pub struct LeaveGroupResponse, versions 0..=5, flexible 4 {
///         throttle_time_ms: i32 = 0, 1..=5;      // name: type = default, versions;
///         …
///     } tagged {
///         0 => leader: LeaderIdAndEpoch = …, 12..=18;   // tag => …
///     }
/// }
/// ```
///
/// Fields are encoded in their order. Tagged ones (KIP-482) are written only when they
/// differ from their default. A field that a version lacks is left out when written and has its
/// default when read. Bounds of versions that lie outside the struct's own are never reached.
///
/// A field named `error_message` can quote a request, so it is cut to the longest string.
#[doc(hidden)]
#[macro_export]
macro_rules! declare_message {
    (@throttle throttle_time_ms, $($assignment:tt)*) => { $($assignment)* };
    (@throttle $($other_field:tt)*) => {};
    (@encoded error_message, $value:expr) => { &$crate::codec::fit_string($value) };
    (@encoded $other_field:ident, $value:expr) => { $value };
    ($(
        $(#[$doc:meta])*
        pub struct $name:ident, versions $versions:expr, flexible $flexible:tt {
            $($(#[$field_doc:meta])* $field:ident: $type:ty = $default:expr, $range:expr;)*
        } $(tagged {
            $($tag:literal => $tagged:ident: $tagged_type:ty = $tagged_default:expr, $tagged_range:expr;)*
        })?
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq)]
        #[allow(unreachable_pub, reason = "stored records are in private modules")]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)*
            $($(pub $tagged: $tagged_type,)*)?
        }

        impl Default for $name {
            fn default() -> Self {
                $name {
                    $($field: $default,)*
                    $($($tagged: $tagged_default,)*)?
                }
            }
        }

        impl $crate::codec::Field for $name {
            #[allow(unused_mut, unused_variables, reason = "some structs are empty in all versions")]
            fn decode(
                reader: &mut $crate::codec::Reader,
                version: i16,
                flexible: bool,
            ) -> Result<Self, $crate::codec::DecodeError> {
                let mut message = Self::default();
                $(if ($range).contains(&version) {
                    message.$field = $crate::codec::Field::decode(reader, version, flexible)?;
                })*
                if flexible {
                    reader.tagged_fields(&mut |tag, reader| {
                        $($(if tag == $tag && ($tagged_range).contains(&version) {
                            message.$tagged = $crate::codec::Field::decode(reader, version, flexible)?;
                            return Ok(true);
                        })*)?
                        Ok(false)
                    })?;
                }
                Ok(message)
            }

            #[allow(unused_variables, reason = "some structs are empty")]
            fn encode(
                &self,
                writer: &mut $crate::codec::Writer,
                version: i16,
                flexible: bool,
            ) -> Result<(), $crate::codec::EncodeError> {
                $(if ($range).contains(&version) {
                    let value = $crate::codec::message!(@encoded $field, &self.$field);
                    $crate::codec::Field::encode(value, writer, version, flexible)?;
                })*
                if flexible {
                    let count = 0 $($(+ u32::from(
                        ($tagged_range).contains(&version) && self.$tagged != $tagged_default
                    ))*)?;
                    writer.unsigned_varint(count);
                    $($(if ($tagged_range).contains(&version) && self.$tagged != $tagged_default {
                        let mut content = $crate::codec::Writer::new();
                        let value = $crate::codec::message!(@encoded $tagged, &self.$tagged);
                        $crate::codec::Field::encode(value, &mut content, version, flexible)?;
                        writer.unsigned_varint($tag);
                        writer.unsigned_varint(content.len() as u32);
                        writer.append(content);
                    })*)?
                }
                Ok(())
            }

            #[allow(unused_mut, unused_variables, reason = "some structs are empty")]
            fn generate(
                _: $crate::codec::FieldName,
                values: &mut impl $crate::codec::FieldValues,
            ) -> Option<Self> {
                let mut message = Self::default();
                $(let name = (stringify!($name), stringify!($field));
                message.$field = $crate::codec::Field::generate(name, values).unwrap_or(message.$field);)*
                Some(message)
            }
        }

        impl $crate::codec::Message for $name {
            const NAME: &'static str = stringify!($name);
            const VERSIONS: std::ops::RangeInclusive<i16> = $versions;
            const FLEXIBLE: i16 = $flexible;

            #[allow(unused_variables, reason = "most structs have no throttle time")]
            fn set_throttle_time_ms(&mut self, time_ms: i32) {
                $($crate::codec::message!(@throttle $field, self.$field = time_ms);)*
            }
        }
    )*};
}
