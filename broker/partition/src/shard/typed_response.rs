//! Converts the response of a core to the result type of the request.
//!
//! A shard returns all responses in one enum, so that its effects are plain values.
//! Callers never match on this enum. They receive the
//! result type of their request.

use std::any::type_name;

/// The result of one kind of request. The enum `A` has a variant that contains it.
pub(crate) trait TypedResponse<A>: Sized {
    /// Returns `None` if `response` belongs to another kind of request.
    fn try_from_response(response: A) -> Option<Self>;

    /// Returns the result that `response` contains.
    ///
    /// # Panics
    /// If `response` belongs to another kind of request. Only a bug in the core can cause this.
    fn from_response(response: A) -> Self {
        Self::try_from_response(response)
            .unwrap_or_else(|| panic!("expected a response of type {}", type_name::<Self>()))
    }
}

/// Implements [`TypedResponse`] for the contents of all variants of an enum. Variants with the same
/// content share a row.
macro_rules! typed_responses {
    ($response:ident { $($($variant:ident)|+ => $result:ty,)+ }) => {$(
        impl $crate::shard::typed_response::TypedResponse<$response> for $result {
            fn try_from_response(response: $response) -> Option<Self> {
                match response {
                    $($response::$variant(result))|+ => Some(result),
                    _ => None,
                }
            }
        }
    )+};
}

pub(crate) use typed_responses;
