//! Generates values of a serde type until each variant of each enum in it has occurred.
//!
//! Each option is `Some`, and each list and map has one item. Only a recording runs this code, so a
//! change here cannot weaken the samples of a release.

use std::any::type_name;
use std::collections::BTreeMap;
use std::ops::Range;

use serde::de::value::Error;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer,
    MapAccess, SeqAccess, VariantAccess, Visitor,
};
use tierce_lending::api::BorrowerId;
use tierce_link::pki::Certificate;
use tierce_link::{Ca, Name, Role, Tenant};

type Result<T> = std::result::Result<T, Error>;
type Names = &'static [&'static str];

/// Remembers the variants that have occurred. Sample the inner types first, for smaller files.
#[derive(Default)]
pub(super) struct Sampler {
    /// For each enum: the choices that lead to it, and the variants that have not occurred.
    enums: BTreeMap<&'static str, (Vec<usize>, Range<usize>)>,
    /// The variants in the current value, in order.
    choices: Vec<usize>,
    next_choice: usize,
    counter: u8,
}

impl Sampler {
    pub(super) fn sample<T: DeserializeOwned>(&mut self) -> Vec<T> {
        let (mut values, mut path) = (Vec::new(), Some(Vec::new()));
        while let Some(choices) = path {
            (self.choices, self.next_choice, self.counter) = (choices, 0, 0);
            let value = T::deserialize(&mut *self);
            values.push(value.unwrap_or_else(|e| panic!("{}: {e}", type_name::<T>())));
            let unfinished = self.enums.values().find(|(_, missing)| !missing.is_empty());
            path = unfinished.map(|(choices, _)| choices.clone());
        }
        values
    }

    fn choose_variant(&mut self, name: &'static str, count: usize) -> usize {
        if self.next_choice == self.choices.len() {
            let (_, missing) = self.enums.entry(name).or_insert((self.choices.clone(), 0..count));
            self.choices.push(missing.next().unwrap_or(0));
        }
        self.next_choice += 1;
        self.choices[self.next_choice - 1]
    }

    /// From 128 on, postcard encodes a `u8` and a wider number differently.
    fn next_number(&mut self) -> u8 {
        self.counter = self.counter.wrapping_add(1) | 128;
        self.counter
    }

    fn generate<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        let name = type_name::<S::Value>();
        if name == type_name::<Certificate>() {
            seed.deserialize(new_certificate_der().into_deserializer())
        } else if name == type_name::<BorrowerId>() {
            seed.deserialize("borrower-0123456789".into_deserializer())
        } else {
            seed.deserialize(self)
        }
    }
}

macro_rules! visit {
    ($this:ident, $visitor:ident: $($($method:ident)|+ => $body:expr,)+) => {$($(
        fn $method<V: Visitor<'de>>($this, $visitor: V) -> Result<V::Value> { $body }
    )+)+};
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;

    visit! { self, visitor:
        deserialize_u8 | deserialize_u16 | deserialize_u32 | deserialize_u64 | deserialize_u128
        | deserialize_i16 | deserialize_i32 | deserialize_i64 | deserialize_f32 | deserialize_f64
            => visitor.visit_u8(self.next_number()),
        // This text is valid both as a name and as a duration.
        deserialize_str | deserialize_string
            => visitor.visit_string(format!("{}s", self.next_number())),
        deserialize_bytes | deserialize_byte_buf => visitor.visit_bytes(&[self.next_number()]),
        deserialize_bool => visitor.visit_bool(true),
        deserialize_unit => visitor.visit_unit(),
        deserialize_option => visitor.visit_some(self),
        deserialize_seq => visitor.visit_seq(Items(self, 1)),
        deserialize_map => visitor.visit_map(Items(self, 1)),
    }

    serde::forward_to_deserialize_any!(i8 char identifier ignored_any);

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(Error::custom(format!("cannot generate {}", type_name::<V::Value>())))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Items(self, len))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Items(self, len))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Items(self, fields.len()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value> {
        let index = self.choose_variant(type_name::<V::Value>(), variants.len());
        visitor.visit_enum(Variant(self, variants[index]))
    }

    /// An IP address then asks for numbers instead of text.
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Has the number of items that remain.
struct Items<'a>(&'a mut Sampler, usize);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(remaining) = self.1.checked_sub(1) else { return Ok(None) };
        self.1 = remaining;
        self.0.generate(seed).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.0.generate(seed)
    }
}

struct Variant<'a>(&'a mut Sampler, &'static str);

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        seed.deserialize(self.1.into_deserializer()).map(|variant| (variant, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.0.generate(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Items(self.0, len))
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Items(self.0, fields.len()))
    }
}

fn new_certificate_der() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let ca = Ca::init(&dir.path().join("ca"), &Tenant::new("shop").unwrap()).unwrap();
    ca.issue_to_dir(Role::Site, &Name::new("paris").unwrap(), &dir.path().join("pki")).unwrap();
    let pem = std::fs::read_to_string(dir.path().join("pki/cert.pem")).unwrap();
    let base64: String = pem.lines().skip(1).take_while(|line| !line.starts_with('-')).collect();
    data_encoding::BASE64.decode(base64.as_bytes()).unwrap()
}
