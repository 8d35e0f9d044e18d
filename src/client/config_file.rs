//! Reads a [`Config`] as people and templates write it: `30` for `"30s"`, and `"0"` for `0`.

use std::fmt;

use serde::Deserialize;
use serde::de::{self, Deserializer, IgnoredAny, MapAccess, Visitor};

use super::config::{Config, WrittenAs};
use super::config_binary;
use super::settings::EXPECTED_WINDOW;
use crate::duration::{self, WrittenDuration};
use crate::url;

/// A longer value is not quoted in an error.
const MAX_QUOTED_BYTES: usize = 64;

/// The fields of [`Config`], as they were written.
#[derive(Deserialize)]
#[serde(rename = "Config", deny_unknown_fields, expecting = "struct Config")]
pub(super) struct ConfigFile {
    pub url: String,
    #[serde(default)]
    pub password: Option<String>,
    #[serde(default, deserialize_with = "read_duration")]
    pub lease: Option<WrittenDuration>,
    #[serde(default, deserialize_with = "read_duration")]
    pub unavailable_after: Option<WrittenDuration>,
    /// `Some(None)` if the key has no value.
    #[serde(default, deserialize_with = "read_present")]
    pub namespace: Option<Option<String>>,
    pub name: Option<String>,
    #[serde(default, deserialize_with = "read_replicas")]
    pub replicas: Option<u8>,
    #[serde(default, deserialize_with = "read_flag")]
    pub keep_free: bool,
    #[serde(default, deserialize_with = "read_window")]
    pub min_cache_window: Option<u32>,
}

impl<'de> Deserialize<'de> for Config {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let file = match input.is_human_readable() {
            true => ConfigFile::deserialize(input)?,
            false => config_binary::read(input)?,
        };
        Ok(file.into())
    }
}

impl From<ConfigFile> for Config {
    fn from(file: ConfigFile) -> Self {
        Self {
            written_as: WrittenAs {
                has_blank_namespace: file.namespace == Some(None),
                lease: file.lease,
                unavailable_after: file.unavailable_after,
            },
            url: file.url,
            password: file.password,
            lease: file.lease.map(|it| it.length),
            unavailable_after: file.unavailable_after.map(|it| it.length),
            namespace: file.namespace.flatten(),
            name: file.name,
            replicas: file.replicas,
            keep_free: file.keep_free,
            min_cache_window: file.min_cache_window,
        }
    }
}

fn read_present<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(input).map(Some)
}

fn read_duration<'de, D: Deserializer<'de>>(input: D) -> Result<Option<WrittenDuration>, D::Error> {
    Option::<Scalar>::deserialize(input)?.map(|it| it.duration()).transpose()
}

fn read_replicas<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u8>, D::Error> {
    if !input.is_human_readable() {
        return Option::deserialize(input);
    }
    let parse = |text: &str| text.trim().parse().ok();
    let text = Option::<Scalar>::deserialize(input)?;
    text.map(|it| it.parse("replicas", "expected a number from 0 to 255", parse))
        .transpose()
}

fn read_flag<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    if !input.is_human_readable() {
        return bool::deserialize(input);
    }
    let text = Option::<Scalar>::deserialize(input)?;
    text.map_or(Ok(false), |it| {
        it.parse("boolean", "expected true or false", url::parse_bool)
    })
}

/// A binary format has no such field. Without names, one more would make stored settings unreadable.
fn read_window<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u32>, D::Error> {
    if !input.is_human_readable() {
        return Ok(None);
    }
    let parse = |text: &str| text.trim().parse().ok();
    let text = Option::<Scalar>::deserialize(input)?;
    text.map(|it| it.parse("min_cache_window", EXPECTED_WINDOW, parse)).transpose()
}

/// The text of a string, a number or a boolean.
pub struct Scalar(pub String);

impl Scalar {
    pub fn duration<E: de::Error>(&self) -> Result<WrittenDuration, E> {
        self.parse(
            "duration",
            duration::expected(&self.0),
            WrittenDuration::parse,
        )
    }

    fn parse<T, E: de::Error>(
        &self,
        what: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<T, E> {
        parse(&self.0).ok_or_else(|| match self.0.len() {
            0..=MAX_QUOTED_BYTES => E::custom(format!("invalid {what} {:?}: {expected}", self.0)),
            length => E::custom(format!("invalid {what} of {length} bytes: {expected}")),
        })
    }
}

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        // A binary format may not know the type of its next value.
        if input.is_human_readable() {
            input.deserialize_any(ScalarVisitor).map(Self)
        } else {
            String::deserialize(input).map(Self)
        }
    }
}

struct ScalarVisitor;

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a string, a number or a boolean")
    }

    fn visit_str<E>(self, value: &str) -> Result<String, E> {
        Ok(value.to_owned())
    }

    fn visit_bool<E>(self, value: bool) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_u64<E>(self, value: u64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_i64<E>(self, value: i64) -> Result<String, E> {
        Ok(value.to_string())
    }

    /// XML presents the text of an element as a map with one entry.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<String, A::Error> {
        match map.next_key::<String>()?.as_deref() {
            Some("$text" | "$value") => {
                let text = map.next_value()?;
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(text)
            }
            _ => Err(de::Error::invalid_type(de::Unexpected::Map, &self)),
        }
    }

    fn visit_f64<E>(self, value: f64) -> Result<String, E> {
        Ok(value.to_string())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(key: &str, value: Value) -> Result<Config, String> {
        let file = json!({ "url": "memory://", key: value });
        serde_json::from_value(file).map_err(|error| error.to_string())
    }

    #[test]
    fn values_from_a_template_equal_the_clean_form() {
        for (key, written, clean) in [
            ("lease", json!(30), json!("30s")),
            ("lease", json!("30"), json!("30s")),
            ("unavailable_after", json!(1.5), json!("1500ms")),
            ("replicas", json!("0"), json!(0)),
            ("replicas", json!(" 2\n"), json!(2)),
            ("min_cache_window", json!("64"), json!(64)),
            ("keep_free", json!("true"), json!(true)),
            ("keep_free", json!("False"), json!(false)),
            ("keep_free", json!(1), json!(true)),
        ] {
            let clean = read(key, clean).unwrap();
            assert_eq!(read(key, written), Ok(clean), "{key}");
        }
    }

    #[test]
    fn key_without_a_value_has_its_default() {
        for key in [
            "password",
            "lease",
            "unavailable_after",
            "name",
            "replicas",
            "keep_free",
            "min_cache_window",
        ] {
            assert_eq!(
                read(key, Value::Null),
                Ok(Config::new("memory://")),
                "{key}"
            );
        }
    }

    #[test]
    fn invalid_values_get_a_short_error() {
        for (key, value, message) in [
            ("lease", json!(-1), "invalid duration \"-1\""),
            ("lease", json!(true), "invalid duration \"true\""),
            ("lease", json!("1".repeat(1000)), "of 1000 bytes"),
            ("replicas", json!("256"), "from 0 to 255"),
            ("replicas", json!(0.5), "from 0 to 255"),
            ("min_cache_window", json!(-1), "from 2 to 4096"),
            ("keep_free", json!(""), "expected true or false"),
        ] {
            let error = read(key, value).unwrap_err();
            assert!(error.contains(message) && error.len() < 100, "{error}");
        }
    }

    #[test]
    fn text_of_an_xml_element_is_read() {
        assert_eq!(
            read("lease", json!({ "$text": "30s" })),
            read("lease", json!("30s"))
        );
        assert!(read("lease", json!({ "seconds": "30" })).unwrap_err().contains("map"));
    }

    #[test]
    fn only_a_blank_namespace_logs_a_warning() {
        use support::logs;

        let _collecting = logs::collect();
        let mut overridden = read("namespace", Value::Null).unwrap();
        overridden.namespace = Some("shop".into());
        for config in [overridden, read("name", Value::Null).unwrap()] {
            drop(config.connect());
        }
        assert_eq!(logs::thread_lines(), [""; 0]);

        let blank = read("namespace", Value::Null).unwrap();
        assert_eq!(blank, Config::new("memory://"));
        drop(blank.connect());
        let lines = logs::thread_lines();
        assert!(
            matches!(&lines[..], [it] if it.contains("`namespace` has no value")),
            "{lines:?}"
        );
    }
}
