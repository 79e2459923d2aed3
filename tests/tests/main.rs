//! What belongs to no single crate: the rules of the house, what is built in, and the
//! documents as a book.

mod book;
mod cycles;
mod house;
mod kit;
mod language;
mod remedies;
mod supply;
