//! The format of the messages between members.
#![forbid(unsafe_code)]

pub mod codec;

pub use codec::{
    Channel, DecodedMessage, MAX_MESSAGE_BYTES, WIRE_VERSION, WireError, decode_envelope,
    encode_envelope, encode_frame, split_frame,
};
