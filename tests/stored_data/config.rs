//! A `Config` that an application has serialized, as text or in a binary format.

use std::time::Duration;

use anyhow::Result;
use lockwright::Config;
use serde::de::value::Error;
use serde::de::{DeserializeSeed, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};

use crate::read_file;

#[derive(Deserialize)]
struct Stored {
    json: String,
    /// In hexadecimal.
    bincode: String,
}

fn read(format: u32) -> Result<Stored> {
    Ok(serde_json::from_str(&read_file(&format!(
        "format-{format}/config.json"
    ))?)?)
}

fn assert_has_every_setting(config: &Config, format: u32) {
    assert_eq!(config.url, "redis://cache.example:6379");
    assert_eq!(
        config.password.as_deref(),
        (format >= 3).then_some("hunter2")
    );
    assert_eq!(config.lease, Some(Duration::from_millis(90_500)));
    assert_eq!(config.unavailable_after, Some(Duration::from_millis(1500)));
    assert_eq!(config.namespace.as_deref(), Some("shop"));
    assert_eq!(config.name.as_deref(), Some("web"));
    assert_eq!((config.replicas, config.keep_free), (Some(1), true));
}

#[test]
fn json_of_every_format_opens() -> Result<()> {
    for format in [2, 3, 10, 11] {
        let config: Config = serde_json::from_str(&read(format)?.json)?;
        assert_has_every_setting(&config, format);
        assert_eq!(config.min_cache_window, (format >= 10).then_some(64));
    }
    Ok(())
}

fn from_bincode(digits: &str) -> Result<Config> {
    let byte = |index| u8::from_str_radix(&digits[index..index + 2], 16);
    let bytes: Vec<_> = (0..digits.len()).step_by(2).map(byte).collect::<Result<_, _>>()?;
    let mut input = Bincode(&bytes);
    let config = Config::deserialize(&mut input)?;
    assert!(input.0.is_empty(), "{:?} was not read", input.0);
    Ok(config)
}

#[test]
fn binary_form_of_every_format_opens() -> Result<()> {
    for format in [2, 3, 10, 11] {
        assert_has_every_setting(&from_bincode(&read(format)?.bincode)?, format);
    }
    Ok(())
}

/// A password that is not set is left out, so the `None` after the URL is the lease.
#[test]
fn binary_form_without_any_setting_opens() -> Result<()> {
    let url = "0900000000000000 6d656d6f72793a2f2f".replace(' ', "");
    assert_eq!(
        from_bincode(&(url + &"00".repeat(6)))?,
        Config::new("memory://")
    );
    Ok(())
}

/// Reads the part of bincode 1 that a `Config` needs. Fields have no names, and values no types.
struct Bincode<'a>(&'a [u8]);

impl<'a> Bincode<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], Error> {
        self.0.split_off(..length).ok_or_else(|| Error::custom("the input ends early"))
    }

    fn flag(&mut self) -> Result<bool, Error> {
        match self.take(1)? {
            [byte @ (0 | 1)] => Ok(*byte == 1),
            other => Err(Error::custom(format!("{other:?} is not a flag"))),
        }
    }
}

impl<'de> Deserializer<'de> for &mut Bincode<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(
            "a binary format cannot tell the type of a value",
        ))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.flag()?)
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(self.take(1)?[0])
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = u64::from_le_bytes(self.take(8)?.try_into().map_err(Error::custom)?);
        visitor.visit_str(str::from_utf8(self.take(length as usize)?).map_err(Error::custom)?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.flag()? {
            visitor.visit_some(self)
        } else {
            visitor.visit_none()
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self)
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct seq
        tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de> SeqAccess<'de> for Bincode<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        seed.deserialize(self).map(Some)
    }
}
