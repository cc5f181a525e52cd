//! How a container is confined: `SecurityOpt` and its neighbours in `HostConfig`, and `Privileges` of services.

use base64::{Engine, engine::general_purpose::STANDARD};
use proto::{
    error::ApiError,
    model::{Confinement, MASKED_PATHS, MachineAccess, READ_ONLY_PATHS, SeccompProfile, UNCONFINED},
    rules::mount::boolean,
};
use serde_json::{Map, Value, json};

use super::{host_config::HostConfig, null_or_list};
use crate::json::{fields_of, means_something};

/// Reads a container's confinement.
///
/// # Errors
/// An option is not one of Docker's.
pub(super) fn read(host: &HostConfig) -> Result<Confinement, ApiError> {
    // Clients that create a container again from its `inspect` send the defaults back.
    let own = |paths: &Option<Vec<String>>, usual: &[&str]| paths.clone().filter(|paths| paths != usual);
    let mut confinement = Confinement {
        masked_paths: own(&host.masked_paths, &MASKED_PATHS),
        read_only_paths: own(&host.readonly_paths, &READ_ONLY_PATHS),
        private_cgroups: host.cgroupns_mode == "private",
        ..Confinement::default()
    };
    for option in &host.security_opt {
        apply(option, &mut confinement).ok_or_else(|| {
            ApiError::invalid(format!("invalid --security-opt: {option:?}")).help(
                "the options are seccomp=PROFILE, apparmor=PROFILE, label=LABEL, no-new-privileges and \
                 writable-cgroups",
            )
        })?;
    }
    Ok(confinement)
}

fn apply(option: &str, confinement: &mut Confinement) -> Option<()> {
    let pair = option.split_once('=').or_else(|| option.split_once(':'));
    let switch = |value: Option<&str>| value.map_or(Some(true), |value| boolean(option, value).ok());
    match pair.map_or((option, None), |(key, value)| (key, Some(value))) {
        ("seccomp", Some(value)) => confinement.seccomp = SeccompProfile::of(value),
        ("apparmor", Some(name)) => confinement.apparmor = (!name.is_empty()).then(|| name.to_owned()),
        ("no-new-privileges", value) => confinement.no_new_privileges = Some(switch(value)?),
        ("writable-cgroups", value) => confinement.writable_cgroups = Some(switch(value)?),
        // Labels of SELinux have no effect, as in a dockerd without `selinux-enabled`.
        ("label", Some(_)) | ("disable", None) => {}
        _ => return None,
    }
    Some(())
}

/// The way back of [`read`].
pub(super) fn show(access: &MachineAccess) -> Map<String, Value> {
    let own = &access.confinement;
    let switch = |name: &str, on: Option<bool>| {
        on.map(|on| if on { name.to_owned() } else { format!("{name}=false") })
    };
    let options = [
        switch("no-new-privileges", own.no_new_privileges),
        own.seccomp.as_ref().map(|profile| format!("seccomp={}", profile.as_str())),
        own.apparmor.as_ref().map(|name| format!("apparmor={name}")),
        switch("writable-cgroups", own.writable_cgroups),
    ];
    let paths = |own: &Option<Vec<String>>, usual: &[&str]| match own {
        None if !access.privileged => json!(usual),
        own => json!(own),
    };
    fields_of(json!({
        "SecurityOpt": null_or_list(&options.into_iter().flatten().collect::<Vec<_>>()),
        "MaskedPaths": paths(&own.masked_paths, &MASKED_PATHS),
        "ReadonlyPaths": paths(&own.read_only_paths, &READ_ONLY_PATHS),
    }))
}

/// Reads `Privileges` of a service. `SELinuxContext` has no effect, like the option `label`.
///
/// # Errors
/// A value has the wrong form, or is for Windows.
pub(crate) fn privileges(value: &Value) -> Result<MachineAccess, ApiError> {
    let invalid = |why: String| ApiError::invalid(format!("ContainerSpec.Privileges{why}"));
    if !value.is_object() && !value.is_null() {
        return Err(invalid(format!(": {value} is not an object")));
    }
    // They are read back as sent, and a wrong type would break other clients.
    for name in ["AppArmor", "Seccomp", "SELinuxContext", "CredentialSpec"] {
        let fits = |(key, member): (&String, &Value)| {
            if key == "Disable" { member.is_boolean() } else { member.is_string() }
        };
        if !value[name].is_null() && !value[name].as_object().is_some_and(|members| members.iter().all(fits))
        {
            return Err(invalid(format!(".{name}: {} has a wrong type", value[name])));
        }
    }
    if means_something(&value["CredentialSpec"]) {
        return Err(ApiError::unsupported(
            "ContainerSpec.Privileges.CredentialSpec: credential specs exist only on Windows, whose \
             containers rn does not run",
        )
        .help("leave it out; pass credentials to tasks as a secret"));
    }
    let no_new_privileges = match &value["NoNewPrivileges"] {
        Value::Null | Value::Bool(false) => None,
        Value::Bool(true) => Some(true),
        other => return Err(invalid(format!(".NoNewPrivileges: {other} is neither true nor false"))),
    };
    let seccomp = match value["Seccomp"]["Mode"].as_str() {
        Some(UNCONFINED) => Some(SeccompProfile::Unconfined),
        Some("custom") => {
            let bytes = STANDARD.decode(value["Seccomp"]["Profile"].as_str().unwrap_or_default()).ok();
            let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
            SeccompProfile::of(&text.ok_or_else(|| invalid(".Seccomp.Profile is not JSON in base64".into()))?)
        }
        _ => None,
    };
    let apparmor = (value["AppArmor"]["Mode"] == "disabled").then(|| UNCONFINED.to_owned());
    let confinement = Confinement { seccomp, apparmor, no_new_privileges, ..Confinement::default() };
    Ok(MachineAccess { confinement, ..MachineAccess::default() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn confinement(fields: Value) -> Result<Confinement, ApiError> {
        read(&crate::json::read(fields.to_string().as_bytes()).unwrap())
    }

    #[test]
    fn options_are_read_in_both_spellings() {
        let asked = json!({"MaskedPaths": [], "SecurityOpt": [
            "no-new-privileges:false", "seccomp={\"a\":\"b=c\"}", "apparmor:mine", "label=level:s0", "writable-cgroups",
        ]});
        let expected = Confinement {
            seccomp: Some(SeccompProfile::Custom("{\"a\":\"b=c\"}".into())),
            apparmor: Some("mine".into()),
            no_new_privileges: Some(false),
            masked_paths: Some(Vec::new()),
            writable_cgroups: Some(true),
            ..Confinement::default()
        };
        assert_eq!(confinement(asked).unwrap(), expected);
        for own in [expected, Confinement::default()] {
            let shown = show(&MachineAccess { confinement: own.clone(), ..MachineAccess::default() });
            assert_eq!(confinement(shown.into()).unwrap(), own);
        }
        for option in ["seccomp", "no-new-privileges=perhaps", "systempaths=unconfined", ""] {
            assert!(confinement(json!({"SecurityOpt": [option]})).is_err(), "{option}");
        }
    }

    #[test]
    fn privileges_of_services_are_read() {
        let asked = json!({
            "Seccomp": {"Mode": "custom", "Profile": STANDARD.encode("{}")}, "AppArmor": {"Mode": "disabled"},
            "SELinuxContext": {"User": "x"}, "NoNewPrivileges": true, "CredentialSpec": null,
        });
        let options = json!(["no-new-privileges", "seccomp={}", "apparmor=unconfined"]);
        assert_eq!(show(&privileges(&asked).unwrap())["SecurityOpt"], options);
        assert_eq!(privileges(&Value::Null).unwrap(), MachineAccess::default());
        for wrong in
            [json!({"CredentialSpec": {"File": "x"}}), json!({"Seccomp": {"Mode": "custom", "Profile": "{"}})]
        {
            assert!(privileges(&wrong).is_err(), "{wrong}");
        }
    }
}
