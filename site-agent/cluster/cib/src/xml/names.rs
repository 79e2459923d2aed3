//! Interned names of elements and attributes.
//!
//! A large CIB uses about a hundred distinct names millions of times. A `BTreeMap` keeps the lookup
//! deterministic and safe from hash collisions. The parser rarely searches that map, because a name
//! is nearly always followed by the same name as last time (`lookup_with_prediction`).

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct NameInterner {
    names: Vec<Box<str>>,
    id_by_name: BTreeMap<Box<str>, u32>,
    /// For each name id, the id of the name that the parser last read directly after it.
    predicted_successors: Vec<u32>,
}

impl NameInterner {
    pub(super) fn intern(&mut self, name: &str) -> u32 {
        if let Some(known) = self.id_by_name.get(name) {
            return *known;
        }
        let id = self.names.len() as u32;
        self.names.push(name.into());
        self.id_by_name.insert(name.into(), id);
        id
    }

    /// Like `lookup`, but first tries the name that followed `previous` last time.
    pub(super) fn lookup_with_prediction(&mut self, previous: u32, name: &str) -> Option<u32> {
        let guess = self.predicted_successors.get(previous as usize).copied();
        if let Some(guess) = guess
            && self.names.get(guess as usize).is_some_and(|known| &**known == name)
        {
            return Some(guess);
        }
        let known = self.id_by_name.get(name).copied()?;
        self.set_predicted_successor(previous, known);
        Some(known)
    }

    /// Also records the name as the predicted successor of `previous`.
    pub(super) fn intern_as_successor(&mut self, previous: u32, name: &str) -> u32 {
        let id = self.intern(name);
        self.set_predicted_successor(previous, id);
        id
    }

    fn set_predicted_successor(&mut self, previous: u32, id: u32) {
        if self.predicted_successors.len() < self.names.len() {
            self.predicted_successors.resize(self.names.len(), u32::MAX);
        }
        self.predicted_successors[previous as usize] = id;
    }

    /// Frees the prediction table, which only the parser needs.
    pub(super) fn clear_predictions(&mut self) {
        self.predicted_successors = Vec::new();
    }

    pub(super) fn resolve(&self, id: u32) -> &str {
        &self.names[id as usize]
    }

    pub(super) fn lookup(&self, name: &str) -> Option<u32> {
        self.id_by_name.get(name).copied()
    }
}
