//! A single-pass, non-recursive XML parser.

use super::limits::{MAX_ATTRIBUTES, MAX_DEPTH, MAX_DOCUMENT_BYTES};
use super::names::NameInterner;
use super::{
    AttrRecord, Document, NO_NODE, NodeRecord, OWNED_VALUE_BIT, ParseError, ParseErrorKind, flag,
};
use std::sync::{Arc, OnceLock};

pub(super) fn parse(mut text: String) -> Result<Document, ParseError> {
    if text.len() > MAX_DOCUMENT_BYTES {
        return Err(ParseError { line: 1, column: 1, reason: ParseErrorKind::TooLong(text.len()) });
    }
    text.shrink_to_fit();
    let mut parser = Parser::new(&text);
    if let Err(reason) = parser.parse_document() {
        return Err(error_at(&text, parser.pos, reason));
    }
    let Parser { owned_values, mut names, mut nodes, mut attrs, root, .. } = parser;
    names.clear_predictions();
    nodes.shrink_to_fit();
    attrs.shrink_to_fit();
    let (source, newline_offsets) = (Arc::new(text), OnceLock::new());
    Ok(Document { source, owned_values, names, nodes, attrs, root, newline_offsets })
}

/// Converts a byte offset to a line and column.
fn error_at(text: &str, offset: usize, reason: ParseErrorKind) -> ParseError {
    let before = &text[..text.floor_char_boundary(offset)];
    let line = before.matches('\n').count() as u32 + 1;
    let column = before.rsplit('\n').next().unwrap_or("").chars().count() as u32 + 1;
    ParseError { line, column, reason }
}

/// A byte that needs no treatment in an attribute value.
const BYTE_PLAIN: u8 = 0;
/// `&`, tab and line breaks, which force a value to be decoded.
const BYTE_NEEDS_DECODING: u8 = 1;
/// Bytes that may end a value or be illegal: quotes, `<`, control characters, and the first byte of
/// U+FFFE and U+FFFF.
const BYTE_NEEDS_CHECK: u8 = 2;

const BYTE_CLASSES: [u8; 256] = {
    let mut class = [BYTE_PLAIN; 256];
    let mut byte = 0;
    while byte < 0x20 {
        class[byte] = BYTE_NEEDS_CHECK;
        byte += 1;
    }
    class[b'\t' as usize] = BYTE_NEEDS_DECODING;
    class[b'\n' as usize] = BYTE_NEEDS_DECODING;
    class[b'\r' as usize] = BYTE_NEEDS_DECODING;
    class[b'&' as usize] = BYTE_NEEDS_DECODING;
    class[b'<' as usize] = BYTE_NEEDS_CHECK;
    class[b'"' as usize] = BYTE_NEEDS_CHECK;
    class[b'\'' as usize] = BYTE_NEEDS_CHECK;
    class[0xEF] = BYTE_NEEDS_CHECK;
    class
};

struct Parser<'t> {
    text: &'t str,
    bytes: &'t [u8],
    pos: usize,
    /// The end of the last tag or comment. The text that precedes the next node begins here.
    leading_text_start: usize,
    /// The innermost unclosed element, or `NO_NODE`.
    open_element: u32,
    depth: usize,
    /// The element or attribute name that was parsed last. The interner predicts the next name from
    /// it.
    previous_name_id: u32,
    owned_values: String,
    names: NameInterner,
    nodes: Vec<NodeRecord>,
    attrs: Vec<AttrRecord>,
    root: u32,
}

impl<'t> Parser<'t> {
    fn new(text: &'t str) -> Parser<'t> {
        let bytes = text.as_bytes();
        // Size the arenas in advance to avoid reallocation: each node has a '<' and each attribute
        // a '='. The capacity is capped in proportion to the text's size, so that hostile input
        // cannot force a huge allocation. A real CIB stays below the cap.
        let (mut nodes, mut attrs) = (0, 0);
        for byte in bytes {
            nodes += usize::from(*byte == b'<');
            attrs += usize::from(*byte == b'=');
        }
        Parser {
            text,
            bytes,
            pos: 0,
            leading_text_start: 0,
            open_element: NO_NODE,
            depth: 0,
            previous_name_id: 0,
            owned_values: String::new(),
            names: NameInterner::default(),
            nodes: Vec::with_capacity(nodes.min(bytes.len() / 32 + 64)),
            attrs: Vec::with_capacity(attrs.min(bytes.len() / 12 + 64)),
            root: NO_NODE,
        }
    }

    fn parse_document(&mut self) -> Result<(), ParseErrorKind> {
        if self.bytes.starts_with("\u{feff}".as_bytes()) {
            self.pos = 3;
        }
        self.parse_xml_declaration()?;
        self.leading_text_start = self.pos;
        while self.pos < self.bytes.len() {
            self.parse_character_data()?;
            if self.pos == self.bytes.len() {
                break;
            }
            let rest = &self.bytes[self.pos + 1..];
            match rest.first() {
                Some(b'/') => self.parse_end_tag()?,
                Some(b'!') if rest.starts_with(b"!--") => self.parse_comment()?,
                Some(b'!') if rest.starts_with(b"![CDATA[") => self.parse_cdata()?,
                Some(b'!') if rest.starts_with(b"!DOCTYPE") => return Err(ParseErrorKind::Doctype),
                Some(b'!') => {
                    return Err(ParseErrorKind::Expected("an element, a comment or CDATA"));
                }
                Some(b'?') => self.skip_processing_instruction()?,
                _ => self.parse_start_tag()?,
            }
        }
        if self.open_element != NO_NODE {
            return Err(ParseErrorKind::UnexpectedEof(format!(
                "<{}>",
                self.name_of(self.open_element)
            )));
        }
        if self.root == NO_NODE { Err(ParseErrorKind::NoRootElement) } else { Ok(()) }
    }

    /// Skips the `<?xml …?>` declaration, if any. Only its encoding is checked.
    fn parse_xml_declaration(&mut self) -> Result<(), ParseErrorKind> {
        let rest = &self.text[self.pos..];
        if !rest.starts_with("<?xml") || !rest[5..].starts_with([' ', '\t', '\r', '\n']) {
            return Ok(());
        }
        let Some(end) = rest.find("?>") else {
            return Err(ParseErrorKind::UnexpectedEof("the XML declaration".to_owned()));
        };
        let inside = &rest[5..end];
        if let Some(offset) = inside.find("encoding") {
            let quoted = inside[offset + 8..].trim_start().trim_start_matches('=').trim_start();
            let name: String =
                quoted.chars().skip(1).take_while(|c| !matches!(c, '"' | '\'')).collect();
            if !["utf-8", "utf8", "us-ascii", "ascii"].contains(&&*name.to_ascii_lowercase()) {
                return Err(ParseErrorKind::UnsupportedEncoding(name));
            }
        }
        self.pos += end + 2;
        Ok(())
    }

    /// Stops at the next `<` or at the end of input.
    fn parse_character_data(&mut self) -> Result<(), ParseErrorKind> {
        let start = self.pos;
        let mut has_text = false;
        while let Some(byte) = self.bytes.get(self.pos) {
            match byte {
                b' ' | b'\n' | b'\t' | b'\r' => self.pos += 1,
                b'<' => break,
                b'&' => {
                    has_text = true;
                    self.parse_entity_or_char_ref()?;
                }
                byte if BYTE_CLASSES[usize::from(*byte)] == BYTE_PLAIN
                    || matches!(byte, b'"' | b'\'') =>
                {
                    has_text = true;
                    self.pos += 1;
                }
                _ => {
                    has_text = true;
                    self.pos += self.legal_char_len()?;
                }
            }
        }
        if has_text && self.text[start..self.pos].contains("]]>") {
            return Err(ParseErrorKind::Expected("no ]]> outside of CDATA"));
        }
        self.record_text_presence(has_text)
    }

    fn record_text_presence(&mut self, has_text: bool) -> Result<(), ParseErrorKind> {
        match self.nodes.get_mut(self.open_element as usize) {
            Some(record) if has_text => record.flags |= flag::HAS_TEXT,
            None if has_text => return Err(ParseErrorKind::ContentOutsideRoot),
            _ => {}
        }
        Ok(())
    }

    /// Returns the byte length of the current character, or an error if XML forbids it.
    fn legal_char_len(&self) -> Result<usize, ParseErrorKind> {
        let character = self.text[self.pos..].chars().next().unwrap_or('\0');
        let is_forbidden = matches!(character,
            '\0'..='\u{8}' | '\u{b}' | '\u{c}' | '\u{e}'..='\u{1f}')
            || matches!(character, '\u{fffe}' | '\u{ffff}');
        if is_forbidden {
            return Err(ParseErrorKind::BadCharacter(u32::from(character)));
        }
        Ok(character.len_utf8())
    }

    /// Decodes the reference at the current position, such as `&amp;` or `&#38;`, and moves past
    /// it.
    fn parse_entity_or_char_ref(&mut self) -> Result<char, ParseErrorKind> {
        let rest = &self.text[self.pos + 1..];
        // The longest useful reference is "#x10FFFF". The window leaves room for leading zeros.
        let window = &rest[..rest.floor_char_boundary(rest.len().min(32))];
        let name =
            window.split_once(';').map(|(name, _)| name).ok_or(ParseErrorKind::BareAmpersand)?;
        let character = match name {
            "lt" => '<',
            "gt" => '>',
            "amp" => '&',
            "quot" => '"',
            "apos" => '\'',
            _ => match name.strip_prefix('#') {
                Some(number) => parse_numeric_reference(number)
                    .ok_or_else(|| ParseErrorKind::BadCharacterReference(number.to_owned()))?,
                None if is_valid_name(name) => {
                    return Err(ParseErrorKind::UnknownEntity(name.to_owned()));
                }
                None => return Err(ParseErrorKind::BareAmpersand),
            },
        };
        self.pos += name.len() + 2;
        Ok(character)
    }

    fn parse_comment(&mut self) -> Result<(), ParseErrorKind> {
        let start = self.pos;
        let inside = &self.text[start + 4..];
        let Some(length) = inside.find("--") else {
            return Err(ParseErrorKind::UnexpectedEof("a comment".to_owned()));
        };
        if !inside[length..].starts_with("-->") {
            self.pos += 4 + length;
            return Err(ParseErrorKind::Expected("no -- within a comment"));
        }
        self.skip_legal_chars_until(start + 4 + length)?;
        self.pos = start + 4 + length + 3;
        if self.open_element == NO_NODE {
            return Ok(());
        }
        let name = self.names.intern("#comment");
        let mut record = self.new_node_record(name, start, self.open_element);
        record.flags |= flag::IS_COMMENT;
        record.source_end = self.pos as u32;
        self.append_node(record);
        self.leading_text_start = self.pos;
        Ok(())
    }

    /// Moves the position to `end`, and fails at the first character on the way that XML forbids.
    fn skip_legal_chars_until(&mut self, end: usize) -> Result<(), ParseErrorKind> {
        while self.pos < end {
            match BYTE_CLASSES[usize::from(self.bytes[self.pos])] {
                BYTE_NEEDS_CHECK => self.pos += self.legal_char_len()?,
                _ => self.pos += 1,
            }
        }
        Ok(())
    }

    fn parse_cdata(&mut self) -> Result<(), ParseErrorKind> {
        let start = self.pos + "<![CDATA[".len();
        let Some(length) = self.text[start..].find("]]>") else {
            return Err(ParseErrorKind::UnexpectedEof("CDATA".to_owned()));
        };
        self.skip_legal_chars_until(start + length)?;
        let has_text = !self.text[start..start + length].trim().is_empty();
        self.record_text_presence(has_text || self.open_element == NO_NODE)?;
        self.pos = start + length + 3;
        Ok(())
    }

    /// The instruction stays in the source text but gets no node.
    fn skip_processing_instruction(&mut self) -> Result<(), ParseErrorKind> {
        let target = &self.text[self.pos + 2..];
        let length = target.bytes().position(|byte| !is_name_byte(byte)).unwrap_or(target.len());
        if !is_valid_name(&target[..length]) || target[..length].eq_ignore_ascii_case("xml") {
            return Err(ParseErrorKind::Expected("the name of an instruction other than xml"));
        }
        let Some(end) = target.find("?>") else {
            return Err(ParseErrorKind::UnexpectedEof("a processing instruction".to_owned()));
        };
        let end = self.pos + 2 + end;
        self.skip_legal_chars_until(end)?;
        self.pos = end + 2;
        Ok(())
    }

    fn parse_start_tag(&mut self) -> Result<(), ParseErrorKind> {
        let start = self.pos;
        if self.open_element == NO_NODE && self.root != NO_NODE {
            return Err(ParseErrorKind::ContentOutsideRoot);
        }
        if self.depth == MAX_DEPTH {
            return Err(ParseErrorKind::TooDeep);
        }
        self.pos += 1;
        let name = self.parse_name("the name of an element")?;
        let mut record = self.new_node_record(name, start, self.open_element);
        let empty = self.parse_attributes(&mut record)?;
        (record.trailing_text_start, record.source_end) = (self.pos as u32, self.pos as u32);
        self.leading_text_start = self.pos;
        let node = self.append_node(record);
        if self.root == NO_NODE {
            self.root = node;
        }
        if !empty {
            self.open_element = node;
            self.depth += 1;
        }
        Ok(())
    }

    fn new_node_record(&self, name: u32, start: usize, parent: u32) -> NodeRecord {
        let mut record = NodeRecord::without_source(name, parent);
        record.flags = 0;
        (record.leading_text_start, record.source_start) =
            (self.leading_text_start as u32, start as u32);
        record
    }

    fn append_node(&mut self, mut record: NodeRecord) -> u32 {
        let node = self.nodes.len() as u32;
        if let Some(parent) = self.nodes.get_mut(record.parent as usize) {
            record.prev_sibling = std::mem::replace(&mut parent.last_child, node);
            if record.prev_sibling == NO_NODE {
                parent.first_child = node;
            }
        }
        if let Some(prev) = self.nodes.get_mut(record.prev_sibling as usize) {
            prev.next_sibling = node;
        }
        self.nodes.push(record);
        node
    }

    /// Consumes the rest of a start tag. Returns true if the tag is self-closing.
    fn parse_attributes(&mut self, record: &mut NodeRecord) -> Result<bool, ParseErrorKind> {
        let first = self.attrs.len();
        record.first_attr_index = first as u32;
        loop {
            let spaced = self.skip_whitespace();
            match self.bytes.get(self.pos) {
                Some(b'>') => {
                    self.pos += 1;
                    return Ok(false);
                }
                Some(b'/') if self.bytes.get(self.pos + 1) == Some(&b'>') => {
                    self.pos += 2;
                    return Ok(true);
                }
                None => return Err(self.eof_in_tag_error(record)),
                Some(_) if !spaced => return Err(ParseErrorKind::Expected("whitespace, > or />")),
                Some(_) => {}
            }
            let name_start = self.pos;
            let name = self.parse_name("an attribute, > or />")?;
            if self.attrs[first..].iter().any(|attr| attr.name_id & !OWNED_VALUE_BIT == name) {
                self.pos = name_start;
                return Err(ParseErrorKind::DuplicateAttribute(
                    self.names.resolve(name).to_owned(),
                ));
            }
            if self.attrs.len() - first == MAX_ATTRIBUTES {
                return Err(ParseErrorKind::TooManyAttributes(
                    self.names.resolve(record.name_id).to_owned(),
                ));
            }
            self.skip_whitespace();
            if self.bytes.get(self.pos) != Some(&b'=') {
                return Err(ParseErrorKind::Expected("= after the name of an attribute"));
            }
            self.pos += 1;
            self.skip_whitespace();
            let attr = self.parse_attribute_value(name).map_err(|reason| match reason {
                ParseErrorKind::UnexpectedEof(_) => self.eof_in_tag_error(record),
                other => other,
            })?;
            self.attrs.push(attr);
            record.attr_count += 1;
        }
    }

    fn eof_in_tag_error(&self, record: &NodeRecord) -> ParseErrorKind {
        ParseErrorKind::UnexpectedEof(format!("the tag <{}", self.names.resolve(record.name_id)))
    }

    fn parse_attribute_value(&mut self, name: u32) -> Result<AttrRecord, ParseErrorKind> {
        let quote = match self.bytes.get(self.pos) {
            Some(quote @ (b'"' | b'\'')) => *quote,
            Some(_) => return Err(ParseErrorKind::Expected("a quoted value")),
            None => return Err(ParseErrorKind::UnexpectedEof(String::new())),
        };
        self.pos += 1;
        let start = self.pos;
        let mut needs_decoding = false;
        loop {
            let Some(byte) = self.bytes.get(self.pos) else {
                return Err(ParseErrorKind::UnexpectedEof(String::new()));
            };
            match BYTE_CLASSES[usize::from(*byte)] {
                BYTE_PLAIN => self.pos += 1,
                BYTE_NEEDS_DECODING => {
                    needs_decoding = true;
                    self.pos += 1;
                }
                _ if *byte == quote => break,
                _ if *byte == b'<' => {
                    return Err(ParseErrorKind::Expected("&lt; instead of < in a value"));
                }
                _ => self.pos += self.legal_char_len()?,
            }
        }
        let end = self.pos;
        if needs_decoding {
            return self.decode_attribute_value(name, start, end);
        }
        self.pos += 1;
        Ok(AttrRecord { name_id: name, value_start: start as u32, value_len: (end - start) as u32 })
    }

    /// Appends the value at `start..end` to `owned_values`, with references expanded, and with tabs
    /// and line breaks turned into spaces. Then moves past the closing quote.
    fn decode_attribute_value(
        &mut self,
        name: u32,
        start: usize,
        end: usize,
    ) -> Result<AttrRecord, ParseErrorKind> {
        let value_start = self.owned_values.len();
        self.pos = start;
        while self.pos < end {
            let rest = &self.text[self.pos..end];
            let plain = rest.find(['&', '\t', '\n', '\r']).unwrap_or(rest.len());
            self.owned_values.push_str(&rest[..plain]);
            self.pos += plain;
            match self.bytes[self.pos] {
                _ if self.pos == end => {}
                b'&' => {
                    let character = self.parse_entity_or_char_ref()?;
                    self.owned_values.push(character);
                }
                b'\r' if self.bytes[self.pos + 1] == b'\n' => self.pos += 1,
                _ => {
                    self.owned_values.push(' ');
                    self.pos += 1;
                }
            }
        }
        self.pos = end + 1;
        let len = (self.owned_values.len() - value_start) as u32;
        Ok(AttrRecord {
            name_id: name | OWNED_VALUE_BIT,
            value_start: value_start as u32,
            value_len: len,
        })
    }

    fn parse_end_tag(&mut self) -> Result<(), ParseErrorKind> {
        let start = self.pos;
        let rest = &self.bytes[start + 2..];
        let Some(record) = self.nodes.get(self.open_element as usize) else {
            return Err(ParseErrorKind::ContentOutsideRoot);
        };
        let (parent, name, tag_start) =
            (record.parent, record.name_id, record.source_start as usize);
        let open = self.names.resolve(name).as_bytes();
        let ends = |byte: &u8| !is_name_byte(*byte);
        if !rest.starts_with(open) || !rest.get(open.len()).is_some_and(ends) {
            let length = rest.iter().position(ends).unwrap_or(rest.len());
            let line = self.text[..tag_start].matches('\n').count() as u32 + 1;
            return Err(ParseErrorKind::MismatchedEndTag {
                open: self.names.resolve(name).to_owned(),
                line,
                found: String::from_utf8_lossy(&rest[..length]).into_owned(),
            });
        }
        self.pos = start + 2 + open.len();
        self.skip_whitespace();
        if self.bytes.get(self.pos) != Some(&b'>') {
            return Err(ParseErrorKind::Expected("> at the end of a tag"));
        }
        self.pos += 1;
        let record = &mut self.nodes[self.open_element as usize];
        (record.trailing_text_start, record.source_end) =
            (self.leading_text_start as u32, self.pos as u32);
        self.leading_text_start = self.pos;
        self.open_element = parent;
        self.depth -= 1;
        Ok(())
    }

    fn name_of(&self, node: u32) -> &str {
        self.names.resolve(self.nodes[node as usize].name_id)
    }

    /// Returns the interned id. `expected` goes into the error message.
    fn parse_name(&mut self, expected: &'static str) -> Result<u32, ParseErrorKind> {
        let start = self.pos;
        let length = self.bytes[start..].iter().position(|byte| !is_name_byte(*byte));
        let end = start + length.unwrap_or(self.bytes.len() - start);
        let name = &self.text[start..end];
        let name_id = self.names.lookup_with_prediction(self.previous_name_id, name);
        let Some(name_id) = name_id.or_else(|| {
            is_valid_name(name).then(|| self.names.intern_as_successor(self.previous_name_id, name))
        }) else {
            return Err(ParseErrorKind::Expected(expected));
        };
        self.pos = end;
        self.previous_name_id = name_id;
        Ok(name_id)
    }

    /// Returns true if anything was skipped.
    fn skip_whitespace(&mut self) -> bool {
        let start = self.pos;
        while let Some(b' ' | b'\n' | b'\t' | b'\r') = self.bytes.get(self.pos) {
            self.pos += 1;
        }
        self.pos > start
    }
}

/// `number` is the text between `&#` and `;`, such as "38" or "x26".
fn parse_numeric_reference(number: &str) -> Option<char> {
    let (digits, radix) = match number.strip_prefix('x') {
        Some(hex) => (hex, 16),
        None => (number, 10),
    };
    // `from_str_radix` accepts a sign, which XML forbids.
    let all_digits = digits.bytes().all(|digit| char::from(digit).is_digit(radix));
    let value = u32::from_str_radix(digits, radix).ok().filter(|_| all_digits)?;
    let character = char::from_u32(value)?;
    let allowed = match character {
        '\t' | '\n' | '\r' => true,
        '\u{fffe}' | '\u{ffff}' => false,
        other => other >= ' ',
    };
    allowed.then_some(character)
}

/// The bytes that can occur in names. [`is_valid_name`] checks the characters that they form.
const IS_NAME_BYTE: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        let value = byte as u8;
        table[byte] = value.is_ascii_alphanumeric()
            || matches!(value, b'_' | b'-' | b'.' | b':')
            || value >= 0x80;
        byte += 1;
    }
    table
};

fn is_name_byte(byte: u8) -> bool {
    IS_NAME_BYTE[usize::from(byte)]
}

/// Implements the `Name` production of XML 1.0.
pub fn is_valid_name(text: &str) -> bool {
    let is_start_char = |c: char| {
        c.is_ascii_alphabetic()
            || matches!(c, '_' | ':')
            || matches!(c, '\u{c0}'..='\u{d6}' | '\u{d8}'..='\u{f6}' | '\u{f8}'..='\u{2ff}')
            || matches!(c, '\u{370}'..='\u{37d}' | '\u{37f}'..='\u{1fff}' | '\u{200c}' | '\u{200d}')
            || matches!(c, '\u{2070}'..='\u{218f}' | '\u{2c00}'..='\u{2fef}')
            || matches!(c, '\u{3001}'..='\u{d7ff}' | '\u{f900}'..='\u{fdcf}')
            || matches!(c, '\u{fdf0}'..='\u{fffd}' | '\u{10000}'..='\u{effff}')
    };
    let is_name_char = |c: char| {
        is_start_char(c)
            || c.is_ascii_digit()
            || matches!(c, '-' | '.' | '\u{b7}' | '\u{300}'..='\u{36f}' | '\u{203f}' | '\u{2040}')
    };
    text.starts_with(is_start_char) && text.chars().all(is_name_char)
}
