//! Deserializers that enforce a bound while they read a value, not afterwards.
//!
//! Durations are bounded because the protocol code adds and multiplies them. A duration near the
//! maximum of its type would overflow and end the process.
//!
//! Lists are bounded because a ledger operation takes as little as two bytes on the wire, but over
//! a hundred in memory. Decoding a frame of 4 MiB before refusing it would take 300 MB, enough to
//! kill an arbitrator that serves a thousand other tenants. Reading a list therefore fails as soon
//! as the list exceeds its bound.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::entry::Entry;
use crate::limits::{MAX_APPEND_ENTRIES, MAX_BATCH_OPS, MAX_INPUT_DURATION};
use crate::timing::Timing;

/// Rejects a duration longer than `MAX_INPUT_DURATION`.
pub(crate) fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let duration = Duration::deserialize(deserializer)?;
    if duration <= MAX_INPUT_DURATION {
        Ok(duration)
    } else {
        Err(D::Error::custom("duration is too long"))
    }
}

/// Rejects a clock drift bound above `Timing::MAX_DRIFT_PPM`.
pub(crate) fn ppm<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let ppm = u32::deserialize(deserializer)?;
    if ppm <= Timing::MAX_DRIFT_PPM {
        Ok(ppm)
    } else {
        Err(D::Error::custom("clock drift is too large"))
    }
}

/// The length prefix of a list is untrusted, so it must not decide the size of an allocation.
const MAX_INITIAL_CAPACITY: usize = 64;

/// Fails as soon as the list claims or has more than `MAX` items.
pub(crate) fn list<'de, D, T, const MAX: usize>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    let unit_weight = |_: &T| 1;
    deserializer.deserialize_seq(BoundedListVisitor {
        max_items: MAX,
        max_weight: MAX,
        item_weight: unit_weight,
        item_type: PhantomData,
    })
}

/// Reads the entries of one append message. Fails as soon as there are too many entries, or too
/// many operations in all of them together.
pub(crate) fn entries<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Entry>, D::Error> {
    // Even an entry without operations weighs 1, so allow one full batch plus 1 per entry.
    let (items, weight) = (MAX_APPEND_ENTRIES, MAX_BATCH_OPS + MAX_APPEND_ENTRIES);
    deserializer.deserialize_seq(BoundedListVisitor {
        max_items: items,
        max_weight: weight,
        item_weight: Entry::memory_weight,
        item_type: PhantomData,
    })
}

/// Fails as soon as the map has more than `MAX` entries.
pub(crate) fn map<'de, D, K, V, const MAX: usize>(
    deserializer: D,
) -> Result<BTreeMap<K, V>, D::Error>
where
    D: Deserializer<'de>,
    K: Deserialize<'de> + Ord,
    V: Deserialize<'de>,
{
    deserializer.deserialize_map(BoundedMapVisitor::<K, V, MAX>(BTreeMap::new()))
}

struct BoundedMapVisitor<K, V, const MAX: usize>(BTreeMap<K, V>);

impl<'de, K, V, const MAX: usize> Visitor<'de> for BoundedMapVisitor<K, V, MAX>
where
    K: Deserialize<'de> + Ord,
    V: Deserialize<'de>,
{
    type Value = BTreeMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {MAX} entries")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self::Value, A::Error> {
        while let Some((key, value)) = entries.next_entry()? {
            if self.0.len() == MAX {
                return Err(A::Error::invalid_length(MAX + 1, &self));
            }
            self.0.insert(key, value);
        }
        Ok(self.0)
    }
}

struct BoundedListVisitor<T, W> {
    max_items: usize,
    max_weight: usize,
    item_weight: W,
    item_type: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>, W: Fn(&T) -> usize> Visitor<'de> for BoundedListVisitor<T, W> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {} items", self.max_items)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        let claimed = items.size_hint().unwrap_or(0);
        if claimed > self.max_items {
            return Err(A::Error::invalid_length(claimed, &self));
        }
        let mut values = Vec::with_capacity(claimed.min(MAX_INITIAL_CAPACITY));
        let mut weight = 0_usize;
        while let Some(item) = items.next_element()? {
            weight = weight.saturating_add((self.item_weight)(&item));
            if values.len() == self.max_items || weight > self.max_weight {
                return Err(A::Error::invalid_length(values.len() + 1, &self));
            }
            values.push(item);
        }
        Ok(values)
    }
}
