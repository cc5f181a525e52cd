//! Privileges and devices of a service's tasks. Docker's services have none, so they are labels of the service.
//!
//! ```text
//! label            value
//! rn.privileged    true or false
//! rn.devices       as for --device, separated by commas: /dev/dri,/dev/ttyUSB0:/dev/zigbee:rw
//! rn.host-access   required: tasks only run on nodes that allow these. preferred: elsewhere they run without
//! ```
//!
//! The labels stay as they were written, and the tasks' spec is derived from them.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{DeviceMapping, MachineAccess},
};

/// The label for `--privileged`.
pub const PRIVILEGED: &str = "rn.privileged";
/// The label for `--device`.
pub const DEVICES: &str = "rn.devices";
/// The label that says whether tasks can do without.
pub const HOST_ACCESS: &str = "rn.host-access";

type Labels = BTreeMap<String, String>;

fn refusal(key: &str, labels: &Labels, why: &str) -> ApiError {
    ApiError::invalid(format!("label {key}={}: {why}", labels.get(key).map_or("", String::as_str)))
}

/// The devices that the labels name.
///
/// # Errors
/// One is not valid.
pub fn devices(labels: &Labels) -> Result<Vec<DeviceMapping>, ApiError> {
    let named = labels.get(DEVICES).into_iter().flat_map(|list| list.split(',')).map(str::trim);
    let devices = named.filter(|text| !text.is_empty()).map(str::parse::<DeviceMapping>);
    devices.collect::<Result<_, _>>().map_err(|why| refusal(DEVICES, labels, &why))
}

/// Applies the labels.
pub(crate) fn apply(labels: &Labels, access: &mut MachineAccess) -> Result<(), ApiError> {
    access.devices = devices(labels)?;
    access.privileged = match labels.get(PRIVILEGED).map(String::as_str) {
        None | Some("false") => false,
        Some("" | "true") => true,
        Some(_) => return Err(refusal(PRIVILEGED, labels, "true or false")),
    };
    access.is_optional = match labels.get(HOST_ACCESS).map(String::as_str) {
        None | Some("required") => false,
        Some("preferred") => access.privileged || !access.devices.is_empty(),
        Some(_) => return Err(refusal(HOST_ACCESS, labels, "required or preferred")),
    };
    Ok(())
}
