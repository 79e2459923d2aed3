//! The part of LDIF (RFC 2849) that `ldapsearch -LLL` prints and `ldapmodify` reads.

use data_encoding::BASE64;

/// Attribute names and values, in input order. A name repeats for a multi-valued attribute.
#[derive(Debug, Default)]
pub(crate) struct LdifEntry(Vec<(String, String)>);

impl LdifEntry {
    /// Returns `None` if the attribute is absent or has several values.
    pub(crate) fn single_value(&self, name: &str) -> Option<&str> {
        let mut matches = self.0.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
        matches.next().filter(|_| matches.next().is_none()).map(|(_, value)| value.as_str())
    }
}

/// Returns `None` if the text is not LDIF, or if a value refers to a file (`name:< URL`).
pub(crate) fn parse(text: &str) -> Option<Vec<LdifEntry>> {
    let mut entries = Vec::new();
    let unfolded = text.replace("\n ", "");
    for line in unfolded.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, rest) = line.split_once(':').filter(|(_, rest)| !rest.starts_with('<'))?;
        let value = match rest.strip_prefix(':') {
            // Invalid UTF-8 is no error here, so that an export can still replace the damaged
            // entry. The digest check rejects the value later.
            Some(encoded) => {
                String::from_utf8_lossy(&BASE64.decode(encoded.trim().as_bytes()).ok()?)
                    .into_owned()
            }
            None => rest.trim_start_matches(' ').to_owned(),
        };
        if name == "dn" {
            entries.push(LdifEntry::default());
        }
        entries.last_mut()?.0.push((name.to_owned(), value));
    }
    Some(entries)
}

/// Uses base64 for a value that LDIF cannot hold literally.
pub(crate) fn format_attribute(name: &str, value: &str) -> String {
    let printable = value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if printable && !value.starts_with([' ', ':', '<']) && !value.ends_with(' ') {
        format!("{name}: {value}\n")
    } else {
        format!("{name}:: {}\n", BASE64.encode(value.as_bytes()))
    }
}
