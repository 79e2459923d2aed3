//! Edits `[ticket.data]` in agent.toml, and keeps the file's comments and layout.

use std::collections::BTreeMap;
use std::path::PathBuf;

use tierce_api::control::ControlOp;
use tierce_config::{Config, read_config_text};
use tierce_sys::fs::AtomicWrite;
use toml_edit::{DocumentMut, InlineTable, Table, Value, value};

use super::procedure::Procedure;
use crate::failure::Failure;
use crate::local::default_config_path;

/// A valid change that has not been written yet.
pub(super) struct ConfigEdit {
    pub(super) path: PathBuf,
    old_text: String,
    new_text: String,
}

impl ConfigEdit {
    pub(super) fn new(procedure: &Procedure<'_>, keys: &[(&str, Value)]) -> Result<Self, Failure> {
        let path = default_config_path();
        let path = path.canonicalize().unwrap_or(path);
        let old_text = read_config_text(&path).map_err(|e| procedure.retryable_failure(e))?;
        let new_text = set_data_keys(&old_text, procedure.ticket, keys).ok_or_else(|| {
            procedure.retryable_failure("agent.toml must list its tickets as [[ticket]] tables")
        })?;
        let config = Config::parse(&new_text, &path).map_err(|e| procedure.retryable_failure(e))?;
        let new_text = if config.local_site_nodes().len() > 1 {
            keep_data_table_local(&new_text, procedure.ticket).unwrap_or(new_text)
        } else {
            new_text
        };
        Ok(Self { path, old_text, new_text })
    }

    /// Writes the file, and reloads the agent. Restores the file if the reload fails.
    pub(super) fn apply(&self, procedure: &Procedure<'_>) -> Result<(), Failure> {
        if !read_config_text(&self.path).is_ok_and(|text| text == self.old_text) {
            return Err(procedure.retryable_failure("agent.toml has changed since the plan"));
        }
        let write = |text: &str| {
            let result = AtomicWrite::durable().keep_permissions().write(&self.path, text);
            result.map_err(|e| procedure.retryable_failure(format!("cannot write agent.toml: {e}")))
        };
        write(&self.new_text)?;
        procedure.submit(ControlOp::Reload).or_else(|e| write(&self.old_text).and(Err(e)))
    }
}

pub(super) fn inline_table(entries: &BTreeMap<String, String>) -> Value {
    entries.iter().collect::<InlineTable>().into()
}

/// Adds an automatic ticket if the file lacks it.
fn set_data_keys(text: &str, name: &str, keys: &[(&str, Value)]) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let tickets = document.entry("ticket").or_insert_with(toml_edit::array);
    if tickets.as_array().is_some_and(toml_edit::Array::is_empty) {
        *tickets = toml_edit::array();
    }
    let tickets = tickets.as_array_of_tables_mut()?;
    let has_name = |ticket: &Table| ticket.get("name").is_some_and(|n| n.as_str() == Some(name));
    if !tickets.iter().any(has_name) {
        tickets.push(Table::from_iter([("name", name), ("mode", "auto")]));
    }
    let ticket = tickets.iter_mut().find(|ticket| has_name(ticket))?;
    let data = ticket.entry("data").or_insert_with(toml_edit::table).as_table_like_mut()?;
    for (key, new) in keys {
        data.insert(key, value(new));
    }
    Some(document.to_string())
}

/// Adds the ticket's `[ticket.data]` to `local-keys`. The other nodes would otherwise get the table
/// at once, and take over servers that nobody has prepared yet.
fn keep_data_table_local(text: &str, name: &str) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let cluster = document.entry("cluster").or_insert_with(toml_edit::table).as_table_like_mut()?;
    let keys = cluster.entry("local-keys").or_insert(value(toml_edit::Array::new()));
    let (keys, entry) = (keys.as_array_mut()?, format!("ticket.{name}.data"));
    if keys.iter().all(|key| key.as_str() != Some(&entry)) {
        keys.push(entry);
    }
    Some(document.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_table_stays_on_the_node_that_was_set_up() {
        let set_up = |text: &str, port: &str| {
            let text = set_data_keys(text, "db", &[("port", port.into())]).unwrap();
            keep_data_table_local(&text, "db").unwrap()
        };
        let digest = |text: &str| tierce_config::site_file_digest(text).unwrap();
        let first = set_up("a = 1\n", "1");
        assert_eq!(digest(&first), digest(&set_up(&first, "2")));
    }

    #[test]
    fn edit_reaches_only_the_named_ticket_and_keeps_comments() {
        let others = "[[ticket]]\nname = 'web'\n[guard]\n";
        for tickets in [
            String::new(),
            "ticket = []\n".to_owned(),
            others.to_owned(),
            format!("[[ticket]]\nname = 'db'\n[[ticket.resource]]\nid = 'a'\n{others}"),
            format!("[[ticket]]\nname = 'db'\n[ticket.data.params]\nport = '1'\n{others}"),
        ] {
            let keys = [("params", inline_table(&[("port".into(), "2".into())].into()))];
            let text = set_data_keys(&format!("a = 1 # mine\n{tickets}"), "db", &keys).unwrap();
            assert!(text.contains("# mine") && text.contains("db"), "{text}");
            for ticket in text.parse::<toml::Table>().unwrap()["ticket"].as_array().unwrap() {
                let port = ticket.get("data").and_then(|data| data["params"]["port"].as_str());
                assert_eq!(port, (ticket["name"].as_str() == Some("db")).then_some("2"), "{text}");
            }
        }
    }
}
