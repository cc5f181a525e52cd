//! `HostConfig.DeviceRequests`, as names of the Container Device Interface.

use proto::{
    error::ApiError,
    model::{CdiName, DeviceMapping, NVIDIA_VISIBLE_DEVICES},
};

use super::host_config::{DeviceRequest, HostConfig};

/// No machine has more, and each is a name.
const MAX_COUNT: i64 = 256;

pub(super) fn devices(host: &HostConfig) -> Result<Vec<DeviceMapping>, ApiError> {
    let mut all = Vec::new();
    for request in &host.device_requests {
        for name in request.cdi_names()? {
            let invalid = || {
                ApiError::invalid(format!("HostConfig.DeviceRequests: {name:?} is not the name of a device"))
            };
            all.push(DeviceMapping::of_cdi(CdiName::parse(&name).ok_or_else(invalid)?));
        }
    }
    if all.is_empty() && host.runtime == "nvidia" {
        all.push(DeviceMapping::of_cdi(NVIDIA_VISIBLE_DEVICES));
    }
    Ok(all)
}

impl DeviceRequest {
    /// # Errors
    /// No driver has such devices.
    pub fn cdi_names(&self) -> Result<Vec<String>, ApiError> {
        let is_gpu = |wanted: &String| {
            ["gpu", "nvidia", "compute", "utility", "graphics", "video"].contains(&wanted.as_str())
        };
        let vendor = match self.driver.as_str() {
            "cdi" => return Ok(self.device_ids.clone()),
            "nvidia" => "nvidia.com",
            "amd" => "amd.com",
            "" if self.capabilities.iter().flatten().any(is_gpu) => CdiName::ANY_VENDOR,
            driver => {
                let message = format!(
                    "could not select device driver {driver:?} with capabilities: {:?}",
                    self.capabilities
                );
                return Err(ApiError::invalid(message)
                    .help("name the device as its CDI file does: --device vendor.com/class=name"));
            }
        };
        let units: Vec<String> = match (self.device_ids.as_slice(), self.count) {
            ([], ..0) => vec!["all".into()],
            ([], count) => (0..count.min(MAX_COUNT)).map(|index| index.to_string()).collect(),
            (ids, _) => ids.to_vec(),
        };
        Ok(units
            .iter()
            .map(|unit| if unit.contains('=') { unit.clone() } else { format!("{vendor}/gpu={unit}") })
            .collect())
    }
}
