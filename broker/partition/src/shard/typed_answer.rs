//! Converts the answer of a core to the result type of the request.
//!
//! A shard returns all answers in one enum, so that its effects are plain values.
//! Callers never match on this enum. They receive the
//! result type of their request.

use std::any::type_name;

/// The result of one kind of request. The enum `A` has a variant that contains it.
pub(crate) trait TypedAnswer<A>: Sized {
    /// Returns `None` if `answer` belongs to another kind of request.
    fn try_from_answer(answer: A) -> Option<Self>;

    /// Returns the result that `answer` contains.
    ///
    /// # Panics
    /// If `answer` belongs to another kind of request. Only a bug in the core can cause this.
    fn from_answer(answer: A) -> Self {
        Self::try_from_answer(answer)
            .unwrap_or_else(|| panic!("expected an answer of type {}", type_name::<Self>()))
    }
}

/// Implements [`TypedAnswer`] for the contents of all variants of an enum. Variants with the same
/// content share a row.
macro_rules! typed_answers {
    ($answer:ident { $($($variant:ident)|+ => $result:ty,)+ }) => {$(
        impl $crate::shard::typed_answer::TypedAnswer<$answer> for $result {
            fn try_from_answer(answer: $answer) -> Option<Self> {
                match answer {
                    $($answer::$variant(result))|+ => Some(result),
                    _ => None,
                }
            }
        }
    )+};
}

pub(crate) use typed_answers;
