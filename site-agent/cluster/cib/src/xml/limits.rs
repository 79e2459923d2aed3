//! Limits that bound the time and memory that a hostile document can cost the parser.

/// 512 MiB. For comparison, a CIB with the status of 5,000 resources on 32 nodes has 72 MiB.
pub const MAX_DOCUMENT_BYTES: usize = 1 << 29;

/// The same limit as libxml2's. A CIB nests about 12 levels deep.
pub const MAX_DEPTH: usize = 256;

/// The limit is per element, and bounds the quadratic check for duplicate attributes. For
/// comparison, an operation's entry in the CIB status has about 25 attributes.
pub const MAX_ATTRIBUTES: usize = 1024;
