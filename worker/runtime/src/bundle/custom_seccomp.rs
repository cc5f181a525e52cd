//! Seccomp profiles in Docker's JSON: OCI's, with rules that depend on architecture, capabilities and kernel. Pure.

use oci_spec::runtime::{
    Arch, Capabilities, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArgBuilder, LinuxSeccompFilterFlag,
    LinuxSeccompOperator, LinuxSyscall,
};
use serde::Deserialize;

use crate::{Result, RuntimeError};

/// Major and minor version of a kernel.
pub type KernelVersion = (u32, u32);

/// This architecture in the conditions of rules, and in `archMap`.
const NATIVE: (&str, &str) = match () {
    () if cfg!(target_arch = "aarch64") => ("arm64", "SCMP_ARCH_AARCH64"),
    () if cfg!(target_arch = "riscv64") => ("riscv64", "SCMP_ARCH_RISCV64"),
    () => ("amd64", "SCMP_ARCH_X86_64"),
};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: Option<LinuxSeccompAction>,
    default_errno_ret: Option<u32>,
    architectures: Option<Vec<Arch>>,
    arch_map: Option<Vec<ArchFamily>>,
    flags: Option<Vec<LinuxSeccompFilterFlag>>,
    syscalls: Option<Vec<Rule>>,
}

/// By name, since those of other machines need not be known here.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchFamily {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    name: Option<String>,
    names: Option<Vec<String>>,
    action: LinuxSeccompAction,
    errno_ret: Option<u32>,
    args: Option<Vec<Argument>>,
    /// The rule applies only if all of these hold.
    includes: Option<Conditions>,
    /// It does not if one of these holds.
    excludes: Option<Conditions>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    #[serde(default)]
    index: usize,
    #[serde(default)]
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: LinuxSeccompOperator,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Conditions {
    arches: Option<Vec<String>>,
    caps: Option<Vec<String>>,
    min_kernel: Option<String>,
}

/// Reads `6.1`, also at the start of `6.1.0-13-amd64`.
pub fn kernel_version(text: &str) -> Option<KernelVersion> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn invalid(why: impl std::fmt::Display) -> RuntimeError {
    RuntimeError::Invalid(format!("invalid seccomp profile: {why}"))
}

impl Conditions {
    /// Whether each holds.
    fn judge(self, capabilities: &Capabilities, kernel: KernelVersion) -> Result<Vec<bool>> {
        let has = |name: &String| capabilities.iter().any(|held| format!("CAP_{held}") == *name);
        let mut all: Vec<bool> = self.caps.iter().flatten().map(has).collect();
        let arches = self.arches.filter(|arches| !arches.is_empty());
        all.extend(arches.map(|arches| arches.iter().any(|arch| arch == NATIVE.0)));
        if let Some(text) = self.min_kernel.filter(|text| !text.is_empty()) {
            let least = kernel_version(&text);
            all.push(kernel >= least.ok_or_else(|| invalid(format!("minKernel {text:?} is not like 5.8")))?);
        }
        Ok(all)
    }
}

impl Rule {
    /// None if it does not apply.
    fn resolve(self, capabilities: &Capabilities, kernel: KernelVersion) -> Result<Option<LinuxSyscall>> {
        let judge =
            |conditions: Option<Conditions>| conditions.unwrap_or_default().judge(capabilities, kernel);
        if judge(self.includes)?.contains(&false) || judge(self.excludes)?.contains(&true) {
            return Ok(None);
        }
        let argument = |Argument { index, value, value_two, op }| {
            LinuxSeccompArgBuilder::default().index(index).value(value).value_two(value_two).op(op).build()
        };
        let args = self.args.into_iter().flatten().map(argument).collect::<oci_spec::Result<_>>()?;
        let mut rule = LinuxSyscall::default();
        rule.set_names(self.names.into_iter().flatten().chain(self.name).collect());
        rule.set_action(self.action).set_errno_ret(self.errno_ret).set_args(Some(args));
        Ok(Some(rule))
    }
}

/// The filter for a container with these capabilities; none if the profile is empty.
pub fn profile(
    json: &str,
    capabilities: &Capabilities,
    kernel: KernelVersion,
) -> Result<Option<LinuxSeccomp>> {
    let profile: Profile = go_json::from_slice(json).map_err(invalid)?;
    let rules = profile.syscalls.unwrap_or_default();
    let Some(default_action) = profile.default_action else {
        return if rules.is_empty() { Ok(None) } else { Err(invalid("defaultAction is missing")) };
    };
    let mut architectures = profile.architectures.unwrap_or_default();
    let family = profile.arch_map.into_iter().flatten().find(|family| family.architecture == NATIVE.1);
    for name in family.and_then(|family| family.sub_architectures).unwrap_or_default() {
        architectures.push(serde_json::from_value(name.into()).map_err(invalid)?);
    }
    let rules = rules.into_iter().filter_map(|rule| rule.resolve(capabilities, kernel).transpose());
    let mut filter = LinuxSeccomp::default();
    filter.set_default_action(default_action).set_default_errno_ret(profile.default_errno_ret);
    filter.set_architectures(Some(architectures)).set_flags(profile.flags);
    filter.set_syscalls(Some(rules.collect::<Result<_>>()?));
    Ok(Some(filter))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use oci_spec::runtime::Capability;
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_apply_by_capability_architecture_and_kernel() {
        let rule = |name, conditions: &str, holding| json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": null, conditions: holding});
        let text = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [
            {"name": "always", "action": "SCMP_ACT_ALLOW", "includes": {}, "excludes": {}},
            rule("held", "includes", json!({"caps": ["CAP_SYS_ADMIN"], "arches": ["s390", NATIVE.0]})),
            rule("half held", "includes", json!({"caps": ["CAP_SYS_ADMIN", "CAP_BPF"]})),
            rule("excluded", "excludes", json!({"caps": ["CAP_SYS_ADMIN", "CAP_BPF"]})),
            rule("elsewhere", "includes", json!({"arches": ["s390"]})),
            rule("old", "includes", json!({"minKernel": "5.20"})),
            rule("new", "includes", json!({"minKernel": "6.10"})),
        ]});
        let filter = profile(&text.to_string(), &[Capability::SysAdmin].into(), (6, 2)).unwrap().unwrap();
        let names: Vec<_> = filter.syscalls().iter().flatten().flat_map(LinuxSyscall::names).collect();
        assert_eq!(names, ["always", "held", "old"]);
    }

    #[test]
    fn a_profile_is_empty_or_whole() {
        let read = |json| profile(json, &Capabilities::new(), (6, 2));
        assert_eq!(read("{}").unwrap(), None);
        for wrong in [r#"{"defaultAction": "deny"}"#, r#"{"syscalls": [{"action": "SCMP_ACT_LOG"}]}"#, "7"] {
            assert!(read(wrong).unwrap_err().to_string().contains("invalid seccomp profile"), "{wrong}");
        }
    }
}
