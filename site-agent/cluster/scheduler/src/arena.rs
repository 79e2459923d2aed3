//! Dense vectors with typed indices: names are looked up once, everything after that is an index.

use std::marker::PhantomData;
use std::ops::{Index, IndexMut};

pub(crate) trait ArenaKey: Copy {
    fn new(position: usize) -> Self;
    fn position(self) -> usize;
}

macro_rules! key {
    ($($(#[$doc:meta])* $name:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) struct $name(pub(crate) u32);

        impl ArenaKey for $name {
            fn new(position: usize) -> Self {
                Self(position as u32)
            }
            fn position(self) -> usize {
                self.0 as usize
            }
        }
    )*};
}

key! {
    NodeIx;
    /// A resource: primitive, group, clone, instance or bundle.
    RscIx;
    ActIx;
    /// A location constraint.
    LocIx;
    /// A colocation constraint.
    ColIx;
    /// An ordering constraint.
    OrdIx;
    /// A `MinRunnableBarrier`: a pseudo action that needs only some of its predecessors to be
    /// runnable.
    GateIx;
}

/// An append-only vector whose index type prevents mixing up indices of different arenas.
#[derive(Debug, Clone)]
pub(crate) struct Arena<K, T> {
    items: Vec<T>,
    key: PhantomData<K>,
}

impl<K, T> Default for Arena<K, T> {
    fn default() -> Self {
        Self { items: Vec::new(), key: PhantomData }
    }
}

impl<K: ArenaKey, T> Arena<K, T> {
    pub(crate) fn push(&mut self, item: T) -> K {
        self.items.push(item);
        K::new(self.items.len() - 1)
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    /// The iterator does not borrow the arena, so a loop may modify the items.
    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = K> + use<K, T> {
        (0..self.items.len()).map(K::new)
    }
}

impl<K, T> FromIterator<T> for Arena<K, T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self { items: items.into_iter().collect(), key: PhantomData }
    }
}

/// Lets `table[index]` stand for `table.field[index]`.
macro_rules! index_by {
    ($table:ty, $field:ident, $key:ty, $entry:ty) => {
        impl std::ops::Index<$key> for $table {
            type Output = $entry;
            fn index(&self, key: $key) -> &$entry {
                &self.$field[key]
            }
        }

        impl std::ops::IndexMut<$key> for $table {
            fn index_mut(&mut self, key: $key) -> &mut $entry {
                &mut self.$field[key]
            }
        }
    };
}
pub(crate) use index_by;

impl<K: ArenaKey, T> Index<K> for Arena<K, T> {
    type Output = T;
    fn index(&self, key: K) -> &T {
        &self.items[key.position()]
    }
}

impl<K: ArenaKey, T> IndexMut<K> for Arena<K, T> {
    fn index_mut(&mut self, key: K) -> &mut T {
        &mut self.items[key.position()]
    }
}
