//! The result of the authorization of a request.

use varve_protocol::wire::Request;
use varve_security::{Denial, Gate};

use crate::handlers::context::RequestContext;

/// Nothing here has a default, so no API can be added without a decision about its permissions.
pub(crate) trait Permissions<Response = <Self as Request>::Response>: Request {
    /// Each check as "OPERATION TYPE", for the documentation. The gate asserts that it makes no other.
    const NEEDS: &'static str;

    /// Removes from the request what the client may not do.
    fn authorize(&mut self, context: &RequestContext) -> Verdict<Response>;
}

pub(crate) enum Verdict<Response> {
    Allowed,
    /// The handler is not called.
    Denied(Response),
    /// The handler gets the rest of the request. Then this adds the errors of the removed items to
    /// the response, or removes what the client may not see.
    Partly(Correction<Response>),
}

pub(crate) type Correction<Response> = Box<dyn FnOnce(&mut Response, &Gate) + Send>;

impl<Response: 'static> Verdict<Response> {
    /// Allows or denies the whole request.
    pub(super) fn of(
        checked: Result<(), Denial>,
        deny: impl FnOnce(i16, Option<String>) -> Response,
    ) -> Self {
        match checked {
            Ok(()) => Self::Allowed,
            Err(denial) => Self::Denied(deny(denial.code.code(), denial.message)),
        }
    }

    /// Adds the results of denied items to a list of the response.
    pub(super) fn with_denied<T: Send + 'static>(
        denied: Vec<T>,
        list: fn(&mut Response) -> &mut Vec<T>,
    ) -> Self {
        if denied.is_empty() {
            return Self::Allowed;
        }
        Self::Partly(Box::new(move |response, _| list(response).extend(denied)))
    }

    /// Also applies `filter` to the response, unless the client may see everything.
    pub(super) fn filtered(
        self,
        gate: &Gate,
        filter: impl FnOnce(&mut Response, &Gate) + Send + 'static,
    ) -> Self {
        match self {
            Self::Allowed if gate.allows_everything() => Self::Allowed,
            Self::Allowed => Self::Partly(Box::new(filter)),
            Self::Denied(response) => Self::Denied(response),
            Self::Partly(add) => Self::Partly(Box::new(move |response, gate| {
                filter(response, gate);
                add(response, gate);
            })),
        }
    }
}

/// Removes the items that fail `check`, and returns what `deny` makes of each, its code and its message.
pub(super) fn take_denied<T, R>(
    items: &mut Vec<T>,
    mut check: impl FnMut(&T) -> Result<(), Denial>,
    mut deny: impl FnMut(&T, i16, Option<String>) -> R,
) -> Vec<R> {
    let mut denied = Vec::new();
    items.retain(|item| {
        check(item)
            .map_err(|denial| denied.push(deny(item, denial.code.code(), denial.message)))
            .is_ok()
    });
    denied
}

/// For requests that need one operation on one resource, and have an error code for the whole response.
macro_rules! whole_requests {
    ($($request:ty: $needs:literal, $operation:ident, |$this:pat_param| $resource:expr $(, $message:ident)?;)*) => {$(
        impl Permissions for $request {
            const NEEDS: &'static str = $needs;

            #[allow(unused_variables, clippy::needless_update, reason = "responses have different fields")]
            fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
                type Response = <$request as varve_protocol::wire::Request>::Response;
                let $this = &*self;
                Verdict::of(context.gate.check(Operation::$operation, $resource), |error_code, message| {
                    Response { error_code, $($message: message,)? ..Response::default() }
                })
            }
        }
    )*};
}

/// For requests that every client may send, or whose handlers use the gate themselves.
macro_rules! unchecked_requests {
    ($($request:ty: $needs:literal;)*) => {$(
        impl Permissions for $request {
            const NEEDS: &'static str = $needs;

            fn authorize(&mut self, _: &RequestContext) -> Verdict<Self::Response> {
                Verdict::Allowed
            }
        }
    )*};
}

pub(super) use {unchecked_requests, whole_requests};
