//! Ties each request of a local socket to the type of its response.
//!
//! This crate does no I/O, so that crates without I/O can declare a protocol too. `tierce-rpc`
//! carries the messages.
#![forbid(unsafe_code)]

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A request whose type determines the type of its response. [`protocol!`] implements this for
/// protocols whose reply is a plain `Result`.
pub trait Call {
    /// The message that the client sends. All calls of a protocol share this type.
    type Request: Serialize;
    /// A message from the server. One call can get several: any number of progress reports, and
    /// then the response or a refusal.
    type Reply: Serialize + DeserializeOwned;
    /// The result of a successful call.
    type Response;
    /// The server's reason for a refusal.
    type Error;
    /// The size of the longest reply that a client accepts.
    const MAX_REPLY_BYTES: usize;

    /// Converts this call into the request type that all calls of the protocol share.
    fn into_request(self) -> Self::Request;

    /// Decides whether `reply` is a progress report, the response or a refusal, or does not belong
    /// to this call.
    fn interpret(reply: Self::Reply) -> Outcome<Self::Response, Self::Error>;
}

/// The meaning of one reply to a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<T, E> {
    /// More replies follow. The text tells a person what the server waits for.
    Progress(String),
    /// The call has succeeded.
    Done(T),
    /// The server has refused the call, or could not finish it.
    Refused(E),
    /// The reply belongs to another kind of request.
    Mismatch,
}

/// Declares the enum of a protocol's requests, and implements [`Call`] for each of them.
///
/// Each entry names an existing type and its response. The reply is `Result<Response, Error>`.
///
/// ```text
/// protocol! {
///     /// A request to the counter.
///     pub enum Request: error = Overflow, max_reply_bytes = 1024;
///     Add => u8,
///     Reset => (),
/// }
/// ```
#[macro_export]
macro_rules! protocol {
    (
        $(#[$meta:meta])*
        $vis:vis enum $request:ident: error = $error:ty, max_reply_bytes = $max:expr;
        $($call:ident => $response:ty,)+
    ) => {
        $(#[$meta])*
        #[derive(Debug, ::serde::Serialize, ::serde::Deserialize)]
        $vis enum $request {
            $(#[doc = concat!("See [`", stringify!($call), "`].")] $call($call),)+
        }

        $(impl $crate::Call for $call {
            type Request = $request;
            type Reply = ::core::result::Result<$response, $error>;
            type Response = $response;
            type Error = $error;
            const MAX_REPLY_BYTES: usize = $max;

            fn into_request(self) -> $request {
                $request::$call(self)
            }

            fn interpret(reply: Self::Reply) -> $crate::Outcome<$response, $error> {
                reply.map_or_else($crate::Outcome::Refused, $crate::Outcome::Done)
            }
        })+
    };
}
