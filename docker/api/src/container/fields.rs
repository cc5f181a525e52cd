//! The fields of requests about containers that are supported. Clients send all fields that they know, most of them empty.
//! An unsupported field may be empty or have its default value; otherwise the request is refused and the error names the
//! field.

use std::sync::LazyLock;

use proto::error::ApiError;
use serde::de::{self, DeserializeOwned, Deserializer, Visitor};
use serde_json::Value;

use super::{config::ContainerConfig, host_config::HostConfig};
use crate::json::means_something;

/// Supported fields of the body, and those that only matter to the client itself.
pub(crate) static CONFIG: LazyLock<&[&str]> = LazyLock::new(field_names::<ContainerConfig>);

/// The same for `HostConfig`. `ContainerIDFile` is only a note of the client.
pub(crate) static HOST_CONFIG: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let for_other_daemons = ["DeviceRequests", "OomKillDisable", "Runtime", "StorageOpt"];
    let all = field_names::<HostConfig>().iter().copied();
    all.filter(|name| !for_other_daemons.contains(name)).chain(["ContainerIDFile"]).collect()
});

/// The names that a struct's derived `Deserialize` asks for, so that no list has to repeat them.
fn field_names<T: DeserializeOwned>() -> &'static [&'static str] {
    struct Probe(&'static [&'static str]);

    impl<'de> Deserializer<'de> for &mut Probe {
        type Error = de::value::Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
            Err(de::Error::custom("a probe has no values"))
        }

        fn deserialize_struct<V: Visitor<'de>>(
            self,
            _: &'static str,
            fields: &'static [&'static str],
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            self.0 = fields;
            self.deserialize_any(visitor)
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
            newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }

    let mut probe = Probe(&[]);
    let _ = T::deserialize(&mut probe);
    probe.0
}

/// Supported fields of an endpoint, and those that only have a meaning in answers.
pub(crate) const ENDPOINT: [&str; 15] = [
    "Links",
    "DriverOpts",
    "MacAddress",
    "GwPriority",
    "DNSNames",
    "IPAMConfig",
    "Aliases",
    "NetworkID",
    "EndpointID",
    "Gateway",
    "IPAddress",
    "IPPrefixLen",
    "IPv6Gateway",
    "GlobalIPv6Address",
    "GlobalIPv6PrefixLen",
];

/// Unsupported fields and the values that are accepted because they change nothing.
const AS_IT_IS: [(&str, &[&str]); 2] = [("Runtime", &["\"runc\"", "\"rn-shim\""]), ("OnBuild", &["[]"])];

/// What users can do instead.
const INSTEAD: [(&str, &str); 6] = [
    ("NetworkDisabled", "leave it out, and name a network"),
    ("Runtime", "containers are run by rn's own runtime, which does what runc does: leave it out"),
    (
        "StorageOpt",
        "containers share the space of the data root: leave it out, and mount a tmpfs with a size where a \
         limit is needed (--tmpfs /data:size=1g)",
    ),
    ("OnBuild", "use it in a Dockerfile"),
    ("Healthcheck", "leave it out"),
    // Sent for `--gpus`.
    (
        "DeviceRequests",
        "GPU vendors' hooks are not run: add the devices themselves (--device /dev/dri), and mount their \
         libraries",
    ),
];

/// Refuses unsupported fields that have a value.
pub(crate) fn refuse_others(at: &str, fields: Option<&Value>, read: &[&str]) -> Result<(), ApiError> {
    for (name, value) in fields.and_then(Value::as_object).into_iter().flatten() {
        let name = name.as_str();
        let harmless = || AS_IT_IS.iter().any(|(n, v)| *n == name && v.contains(&value.to_string().as_str()));
        if read.contains(&name) || !means_something(value) || harmless() {
            continue;
        }
        let instead = INSTEAD.iter().find(|(n, _)| *n == name).map_or("leave it out", |(_, instead)| instead);
        return Err(ApiError::unsupported(format!("{at}{name} is not supported by rn; {instead}")));
    }
    Ok(())
}
