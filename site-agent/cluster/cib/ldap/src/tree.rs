//! Converts between a CIB and a site's LDAP entries, and computes the LDIF changes between two
//! states.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use tierce_cib::version::Version;
use tierce_cib::xml::{Document, Element, ParseError};

use crate::ldif::{self, format_attribute};

/// The size limit for a CIB that is rebuilt from LDAP entries, and also for the LDAP server's
/// response.
pub const MAX_CIB_BYTES: usize = 128 << 20;

/// A failure to rebuild a CIB from LDAP entries.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the LDAP response is not valid LDIF")]
    InvalidLdif,
    /// There is no site entry, or there are several.
    #[error("the entry is not a readable tierceSite")]
    NoSiteEntry,
    /// The site's entry refers to a CIB object that has no entry of its own.
    #[error("the entry tierceKey={0} is missing")]
    MissingObject(String),
    #[error("{0} does not match its digest")]
    DigestMismatch(String),
    #[error("the CIB is larger than {} MiB", MAX_CIB_BYTES >> 20)]
    TooLarge,
    /// The digests are right, but the text is not XML.
    #[error("the stored text is not XML: {0}")]
    InvalidXml(#[from] ParseError),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CibObjectEntry {
    xml: String,
    /// The element name and `id` are stored only for LDAP searches.
    element_name: String,
    id: String,
}

impl CibObjectEntry {
    fn ldap_attributes(&self) -> [(&str, &str); 3] {
        [("tierceElement", &self.element_name), ("tierceId", &self.id), ("tierceXml", &self.xml)]
    }
}

/// A site's entry and its child entries. Their consistency is checked only by `to_cib`.
#[derive(Clone, Debug)]
pub struct SiteTree {
    /// The CIB text, in which `{DIGEST}` replaces each object that has its own entry. A literal
    /// opening brace is escaped as `{}`.
    frame_xml: String,
    frame_digest: String,
    objects_by_digest: BTreeMap<String, CibObjectEntry>,
}

/// LDIF records for `ldapmodify`. The fields are in the order in which a writer applies them.
#[derive(Debug, Default)]
pub struct LdifChanges {
    /// Records that create entries and repair damaged ones.
    pub prepare_records: Vec<String>,
    /// The record that switches the site's entry to the new CIB. It fails if another writer has
    /// changed that entry first.
    pub commit_record: Option<String>,
    /// Records that delete the objects which are not part of the new CIB.
    pub cleanup_records: Vec<String>,
}

impl LdifChanges {
    pub fn into_records(self) -> Vec<String> {
        self.prepare_records
            .into_iter()
            .chain(self.commit_record)
            .chain(self.cleanup_records)
            .collect()
    }
}

fn sha256_hex(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text))
}

fn is_sha256_hex(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl SiteTree {
    /// The conversion is lossless: `to_cib` returns the same bytes.
    pub fn from_cib(doc: &Document) -> Self {
        let (text, root) = (doc.to_xml(), doc.root());
        let sections = root.children_named("configuration").flat_map(Element::children);
        let (mut frame, mut objects, mut rest) = (String::new(), BTreeMap::new(), text.as_str());
        for element in sections.chain(root.child("status")).flat_map(Element::children) {
            let xml = element.to_xml();
            // If the element's text is not found, it gets no entry of its own and stays in the
            // site's entry.
            let Some((before, after)) = rest.split_once(&xml) else { continue };
            let key = sha256_hex(&xml);
            frame.extend([&before.replace('{', "{}"), "{", &key, "}"]);
            let id = element.id().filter(|id| !id.is_empty()).unwrap_or("-").to_owned();
            objects
                .insert(key, CibObjectEntry { xml, element_name: element.name().to_owned(), id });
            rest = after;
        }
        frame += &rest.replace('{', "{}");
        Self { frame_digest: sha256_hex(&frame), frame_xml: frame, objects_by_digest: objects }
    }

    /// Reads the LDIF of a site's entry and its children, in any order. Other entries are ignored.
    ///
    /// # Errors
    ///
    /// Fails if the text is not LDIF, or does not have exactly one site entry.
    pub fn from_ldif(text: &str) -> Result<Self, Error> {
        let (mut sites, mut objects) = (Vec::new(), BTreeMap::new());
        for entry in ldif::parse(text).ok_or(Error::InvalidLdif)? {
            let value = |name| entry.single_value(name).unwrap_or_default().to_owned();
            if let Some(digest) = entry.single_value("tierceDigest") {
                sites.push((value("tierceXml"), digest.to_owned()));
            } else if let Some(key) =
                entry.single_value("tierceKey").filter(|key| is_sha256_hex(key))
            {
                let [xml, element, id] = ["tierceXml", "tierceElement", "tierceId"].map(value);
                objects.insert(key.to_owned(), CibObjectEntry { xml, element_name: element, id });
            }
        }
        let [(frame, digest)] = <[_; 1]>::try_from(sites).map_err(|_| Error::NoSiteEntry)?;
        Ok(Self { frame_xml: frame, frame_digest: digest, objects_by_digest: objects })
    }

    /// The SHA-256 digest of the text in the site's entry. That text contains the digests of all
    /// objects, so this digest identifies the whole CIB.
    pub fn digest(&self) -> &str {
        &self.frame_digest
    }

    /// Reads only the site's own entry, so it works even if object entries are missing.
    pub fn cib_version(&self) -> Option<Version> {
        Version::from_element(Document::parse(self.frame_xml.as_str()).ok()?.root()).ok()
    }

    /// Reassembles the CIB, and verifies every digest.
    ///
    /// # Errors
    ///
    /// Fails if an object is missing, a digest does not match, or the result is too large or not
    /// XML.
    pub fn to_cib(&self) -> Result<Document, Error> {
        let altered = || Error::DigestMismatch("the site's entry".to_owned());
        if sha256_hex(&self.frame_xml) != self.frame_digest {
            return Err(altered());
        }
        let mut pieces = self.frame_xml.split('{');
        let mut text = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let (key, after) = piece.split_once('}').ok_or_else(altered)?;
            text += match self.objects_by_digest.get(key) {
                Some(object) if sha256_hex(&object.xml) == key => &object.xml,
                Some(_) => return Err(Error::DigestMismatch(format!("the entry tierceKey={key}"))),
                None if key.is_empty() => "{",
                None if is_sha256_hex(key) => return Err(Error::MissingObject(key.to_owned())),
                None => return Err(altered()),
            };
            text += after;
            if text.len() > MAX_CIB_BYTES {
                return Err(Error::TooLarge);
            }
        }
        Ok(Document::parse(text)?)
    }

    /// Returns the changes that turn `old`, stored at `dn`, into `self`. `old` is `None` if the
    /// site has no entry yet.
    pub fn changes_from(&self, old: Option<&Self>, dn: &str) -> LdifChanges {
        let record = |dn: &str, kind, body: &[String]| {
            format_attribute("dn", dn)
                + &format_attribute("changetype", kind)
                + &body.concat()
                + "\n"
        };
        let modification = |verb, name: &str, value: &str| {
            format_attribute(verb, name) + &format_attribute(name, value) + "-\n"
        };
        let object_dn = |key: &str| format!("tierceKey={key},{dn}");
        let mut changes = LdifChanges::default();
        match old {
            None => {
                let body = [
                    format_attribute("objectClass", "tierceSite"),
                    format_attribute("tierceDigest", &self.frame_digest),
                    format_attribute("tierceXml", &self.frame_xml),
                ];
                changes.prepare_records.push(record(dn, "add", &body));
            }
            Some(old)
                if old.frame_digest == self.frame_digest && old.frame_xml == self.frame_xml => {}
            Some(old) => {
                // Deleting the old digest makes this a compare-and-set: LDAP rejects the whole
                // record if another writer has already replaced that value.
                let body = [
                    modification("delete", "tierceDigest", &old.frame_digest),
                    modification("add", "tierceDigest", &self.frame_digest),
                    modification("replace", "tierceXml", &self.frame_xml),
                ];
                changes.commit_record = Some(record(dn, "modify", &body));
            }
        }
        for (key, object) in &self.objects_by_digest {
            match old.and_then(|old| old.objects_by_digest.get(key)) {
                Some(stored) if stored == object => {}
                Some(_) => {
                    let body = object
                        .ldap_attributes()
                        .map(|(name, to)| modification("replace", name, to));
                    changes.prepare_records.push(record(&object_dn(key), "modify", &body));
                }
                None => {
                    let mut body = vec![
                        format_attribute("objectClass", "tierceObject"),
                        format_attribute("tierceKey", key),
                    ];
                    body.extend(
                        object.ldap_attributes().map(|(name, value)| format_attribute(name, value)),
                    );
                    changes.prepare_records.push(record(&object_dn(key), "add", &body));
                }
            }
        }
        let stored = old.into_iter().flat_map(|old| old.objects_by_digest.keys());
        let unused = stored.filter(|key| !self.objects_by_digest.contains_key(*key));
        changes.cleanup_records =
            unused.map(|key| record(&object_dn(key), "delete", &[])).collect();
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EDGE_CASE_CIB: &str = "<?xml version='1.0'?>\r\n<cib \
         a='{}{x'><configuration><resources>\t\
        <!-- } <p id='ü,+'/> --><p id='ü,+'/><q  v='{&#10;'/><q  v='{&#10;'/></resources>\
        </configuration><status><n id=''/></status></cib> ";

    fn edge_case_cib_ldif() -> String {
        SiteTree::from_cib(&Document::parse(EDGE_CASE_CIB).unwrap())
            .changes_from(None, "cn=a")
            .into_records()
            .concat()
    }

    #[test]
    fn round_trip_preserves_braces_duplicates_and_comments() {
        assert_eq!(
            SiteTree::from_ldif(&edge_case_cib_ldif()).unwrap().to_cib().unwrap().to_xml(),
            EDGE_CASE_CIB
        );
    }

    #[test]
    fn fuzzed_ldif_yields_stored_cib_or_error() {
        let seeds = [edge_case_cib_ldif().into_bytes()];
        bolero::check!().for_each(|bytes: &[u8]| {
            for response in tierce_tests::fuzz::raw_and_mutated(&seeds, bytes) {
                let tree = SiteTree::from_ldif(&String::from_utf8_lossy(&response));
                if let Ok(doc) = tree.and_then(|tree| tree.to_cib()) {
                    assert_eq!(doc.to_xml(), EDGE_CASE_CIB);
                }
            }
        });
    }

    #[test]
    fn malicious_key_cannot_redirect_deletion() {
        let old =
            SiteTree::from_ldif(&(edge_case_cib_ldif() + "dn: x\ntierceKey: a,cn=b\n")).unwrap();
        let new = SiteTree::from_ldif(&edge_case_cib_ldif()).unwrap();
        assert!(new.changes_from(Some(&old), "cn=a").into_records().is_empty());
    }
}
