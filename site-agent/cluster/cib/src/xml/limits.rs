//! The parser's limits.

/// 512 MiB. The largest CIB that we measure has 72 MiB.
pub const MAX_DOCUMENT_BYTES: usize = 1 << 29;

/// The same limit as libxml2's. A CIB nests about 12 levels deep.
pub const MAX_DEPTH: usize = 256;

/// Per element. Bounds the quadratic duplicate check. A history entry has about 25 attributes.
pub const MAX_ATTRIBUTES: usize = 1024;
