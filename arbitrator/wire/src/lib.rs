//! The format of the messages between members.
#![forbid(unsafe_code)]

pub mod codec;

pub use codec::{
    Channel, DecodedMessage, MAX_MESSAGE_BYTES, VERSION, WireError, decode, encode, encode_frame,
    split_frame,
};
