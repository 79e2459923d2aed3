//! Reads a key or table that may be written once or as a list.
//!
//! An untagged enum would do the same, but it replaces each error with "data did not match any
//! variant", and loses the line.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer, StrDeserializer};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Accepts a table or a string in place of a list with that one element.
pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_any(OneOrManyVisitor(PhantomData))
}

struct OneOrManyVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for OneOrManyVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a table, a string, or a list of them")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<T>, E> {
        T::deserialize(StrDeserializer::new(text)).map(|element| vec![element])
    }

    fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<Vec<T>, A::Error> {
        T::deserialize(MapAccessDeserializer::new(table)).map(|element| vec![element])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Vec<T>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{Config, ConfigError, VALID_TOML};

    fn parse(tables: &str) -> Result<Config, ConfigError> {
        Config::parse(&format!("{VALID_TOML}{tables}"), Path::new("x.toml"))
    }

    #[test]
    fn lists_are_read_and_survive_serialization() {
        let config = parse(
            "[[ticket.address]]\nip = '192.0.2.10'\n[[ticket.address]]\nip = '2001:db8::10'\n\
             [ticket.router]\ndaemon = 'bird'\nprefix = ['192.0.2.10/32', '2001:db8::10/128']\n",
        )
        .unwrap();
        let ticket = &config.tickets[0];
        assert_eq!(ticket.addresses.len(), 2);
        let routes = ticket.routes();
        let prefixes: Vec<_> = routes.iter().map(|route| route.prefix().to_string()).collect();
        assert_eq!(prefixes, ["192.0.2.10/32", "2001:db8::10/128"]);
        assert_eq!(routes[0].speaker_sharing_key(), routes[1].speaker_sharing_key());
        let copy: Config = toml::from_str(&toml::to_string(&config).unwrap()).unwrap();
        assert_eq!(copy.tickets, config.tickets);
    }

    #[test]
    fn mistakes_are_named_in_both_forms() {
        let line = VALID_TOML.lines().count() + 2;
        for header in ["[ticket.address]", "[[ticket.address]]"] {
            let error = parse(&format!("{header}\ninterfce = 'lo'\n")).unwrap_err().to_string();
            let expected = format!("line {line}, column 1: unknown key `interfce` in {header}");
            assert!(error.contains(&expected), "{error}");
        }
        let router = |prefix| format!("[ticket.router]\ndaemon = 'bird'\nprefix = {prefix}\n");
        for (tables, expected) in [
            (router("[]"), "at least one prefix"),
            (router("['192.0.2.0/24', '192.0.2.1']"), "\"192.0.2.1\" is not a prefix"),
            (router("['192.0.2.0/24', '192.0.2.0/24']"), "is listed twice"),
            ("[[ticket.address]]\nip = '192.0.2.10'\n".repeat(2), "is listed twice"),
            ("[[ticket.address]]\nip = '192.0.2.10'\n".repeat(1025), "at most 1024 addresses"),
        ] {
            let error = parse(&tables).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
