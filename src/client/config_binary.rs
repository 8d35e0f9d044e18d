//! A [`Config`](super::config::Config) in a binary format that has no field names, such as bincode.
//!
//! Users have stored such settings, so their layout is fixed: the fields in order, without
//! `min_cache_window`, and without `password` if that is not set. The second value is therefore either the
//! password or the lease. It is the lease if it is `None`, or a duration exactly as this crate writes one.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer, ser};

use super::config_file::{ConfigFile, Scalar};
use crate::duration::{self, InUnits};

const FIELDS: &[&str] = &[
    "url",
    "password",
    "lease",
    "unavailable_after",
    "namespace",
    "name",
    "replicas",
    "keep_free",
    "min_cache_window",
];

pub fn read<'de, D: Deserializer<'de>>(input: D) -> Result<ConfigFile, D::Error> {
    input.deserialize_struct("Config", FIELDS, BinaryVisitor)
}

struct BinaryVisitor;

impl<'de> Visitor<'de> for BinaryVisitor {
    type Value = ConfigFile;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("struct Config")
    }

    /// Some binary formats do name the fields, as CBOR does.
    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ConfigFile, A::Error> {
        ConfigFile::deserialize(MapAccessDeserializer::new(map))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<ConfigFile, A::Error> {
        let url = next(&mut values, "url")?;
        let (password, lease) = match next::<Option<String>, _>(&mut values, "lease")? {
            Some(text) if !is_written_duration(&text) => (Some(text), next(&mut values, "lease")?),
            lease => (None, lease),
        };
        let duration = |text: Option<String>| text.map(|it| Scalar(it).duration()).transpose();
        Ok(ConfigFile {
            url,
            password,
            lease: duration(lease)?,
            unavailable_after: duration(next(&mut values, "unavailable_after")?)?,
            // A binary format has every field, so one without a value is no mistake.
            namespace: next::<Option<String>, _>(&mut values, "namespace")?.map(Some),
            name: next(&mut values, "name")?,
            replicas: next(&mut values, "replicas")?,
            keep_free: next(&mut values, "keep_free")?,
            min_cache_window: None,
        })
    }
}

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
    values: &mut A,
    field: &'static str,
) -> Result<T, A::Error> {
    values.next_element()?.ok_or_else(|| de::Error::missing_field(field))
}

fn is_written_duration(text: &str) -> bool {
    duration::parse(text).is_some_and(|length| InUnits(length).to_string() == text)
}

pub fn write_password<S: Serializer>(
    password: &Option<String>,
    output: S,
) -> Result<S::Ok, S::Error> {
    if !output.is_human_readable() && password.as_deref().is_some_and(is_written_duration) {
        return Err(ser::Error::custom(
            "a binary format cannot store a password that is a duration (set it in the URL)",
        ));
    }
    password.serialize(output)
}

pub fn write_window<S: Serializer>(requests: &Option<u32>, output: S) -> Result<S::Ok, S::Error> {
    if !output.is_human_readable() {
        return Err(ser::Error::custom(
            "a binary format cannot store `min_cache_window` (set it in the URL)",
        ));
    }
    requests.serialize(output)
}
