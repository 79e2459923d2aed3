//! The reasons for which the XML parser refuses a text, and the position of the error.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {reason}")]
pub struct ParseError {
    /// 1-based.
    pub line: u32,
    /// 1-based, counted in characters.
    pub column: u32,
    pub reason: ParseErrorKind,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseErrorKind {
    #[error(
        "the document has {0} bytes, which exceeds the limit of {max}",
        max = super::limits::MAX_DOCUMENT_BYTES
    )]
    TooLong(usize),
    #[error("elements are nested more than {max} deep", max = super::limits::MAX_DEPTH)]
    TooDeep,
    #[error("<{0}> has more than {max} attributes", max = super::limits::MAX_ATTRIBUTES)]
    TooManyAttributes(String),
    #[error("a DOCTYPE is not allowed: remove it (entities are not expanded in a CIB)")]
    Doctype,
    #[error("unknown entity &{0}; (only lt, gt, amp, quot, apos and character numbers are known)")]
    UnknownEntity(String),
    #[error("unescaped '&': write &amp;")]
    BareAmpersand,
    #[error("&#{0}; is not a valid XML character")]
    BadCharacterReference(String),
    #[error("character U+{0:04X} is not allowed in XML: remove it")]
    BadCharacter(u32),
    #[error(
        "encoding {0} is not supported: convert the file (iconv -f {0} -t UTF-8), and write \
         encoding=\"UTF-8\" here"
    )]
    UnsupportedEncoding(String),
    #[error("the text ends inside {0}: it may have been cut off")]
    UnexpectedEof(String),
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("attribute {0} is given twice: remove one")]
    DuplicateAttribute(String),
    #[error("found </{found}>, expected </{open}> (opened on line {line})")]
    MismatchedEndTag {
        open: String,
        /// Line of the start tag.
        line: u32,
        found: String,
    },
    #[error("only comments are allowed outside of the root element")]
    ContentOutsideRoot,
    #[error("there is no element in the text")]
    NoRootElement,
}
