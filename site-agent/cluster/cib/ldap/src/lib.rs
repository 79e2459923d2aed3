//! Stores a CIB as entries of an LDAP directory. docs/how-to/ldap.md describes this for operators.
//!
//! LDAP updates are atomic only per entry. Each resource, constraint and node is therefore an entry
//! named after the digest of its text. The site's entry holds the *frame*: the rest of the CIB,
//! with those digests in place of the objects. A writer adds the new objects, swaps the frame, and
//! deletes the old objects. A reader gets the old CIB, the new CIB, or an error.

#![forbid(unsafe_code)]

mod ldif;
pub mod review;
pub mod secrets;
mod tree;

pub use tree::{Error, LdifChanges, MAX_CIB_BYTES, SiteTree};
