//! Enums whose variants are parsed, displayed and serialized as one keyword each.

/// A word that names no value of a [`keywords!`](crate::keywords) enum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{word:?} is none of {}", allowed.join(", "))]
pub struct UnknownKeyword {
    pub word: String,
    pub allowed: &'static [&'static str],
}

/// Defines an enum with one keyword for each variant. JSON, `Display` and `FromStr` all use that
/// keyword. Add new variants at the end, because postcard encodes a variant by its position.
#[macro_export]
macro_rules! keywords {
    ($(
        $(#[$outer:meta])*
        pub enum $name:ident { $($(#[$inner:meta])* $value:ident = $word:literal,)+ }
    )+) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        $(#[$outer])*
        pub enum $name { $($(#[$inner])* #[serde(rename = $word)] $value,)+ }

        impl $name {
            /// The keywords, in declaration order.
            pub const WORDS: &[&str] = &[$($word),+];
            /// The variants, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$value),+];

            /// The keyword used in JSON, in metrics and on the command line.
            pub fn word(self) -> &'static str {
                match self { $(Self::$value => $word,)+ }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.word())
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::keyword::UnknownKeyword;
            fn from_str(word: &str) -> Result<Self, Self::Err> {
                match word {
                    $($word => Ok(Self::$value),)+
                    _ => Err(Self::Err { word: word.to_owned(), allowed: Self::WORDS }),
                }
            }
        }
    )+};
}
