//! The parser's limits.

/// 512 MiB. The largest CIB that we measure has 72 MiB.
pub const MAX_DOCUMENT_BYTES: usize = 1 << 29;

/// The same limit as libxml2's. A CIB nests about 12 levels deep.
pub const MAX_DEPTH: usize = 256;

/// The limit is per element, and bounds the quadratic check for duplicate attributes. For
/// comparison, an operation's entry in the CIB status has about 25 attributes.
pub const MAX_ATTRIBUTES: usize = 1024;
