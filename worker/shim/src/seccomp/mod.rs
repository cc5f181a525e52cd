//! Compiles a seccomp profile to a filter for the kernel.
//!
//! libcontainer's own code has no answer for calls that are newer than the profile, and confuses mask and value of masked
//! comparisons, which lets `clone` create namespaces.

mod prologue;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fs::File,
    io::{Read, Seek},
};

use anyhow::{Context, Result, bail};
use libc::sock_filter;
use libseccomp::{ScmpAction, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall};
use nix::{
    errno::Errno,
    sys::memfd::{MFdFlags, memfd_create},
};
use oci_spec::runtime::{
    LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag, LinuxSeccompOperator,
    LinuxSyscall,
};

use self::prologue::Prologue;

/// A compiled profile.
pub struct Filter {
    program: Vec<sock_filter>,
    flags: libc::c_ulong,
}

impl Filter {
    /// Calls that this machine's libseccomp does not know are left out, as by runc.
    pub fn compile(profile: &LinuxSeccomp) -> Result<Self> {
        let mut prologue = Prologue::of(profile)?;
        prologue.take_plain_calls();
        Self::after(&prologue, profile)
    }

    fn after(prologue: &Prologue<'_>, profile: &LinuxSeccomp) -> Result<Self> {
        let default = action(profile.default_action(), profile.default_errno_ret())?;
        let mut context = ScmpFilterContext::new(default)?;
        for arch in profile.architectures().iter().flatten() {
            context.add_arch(arch.to_string().parse()?).with_context(|| format!("add {arch}"))?;
        }
        for rule in profile.syscalls().iter().flatten() {
            add(&mut context, rule, default, prologue)?;
        }
        let denies = !matches!(default, ScmpAction::Allow | ScmpAction::Log | ScmpAction::Trace(_));
        let mut program = prologue.instructions(denies)?;
        program.extend(export(&context)?);
        let flags = profile.flags().iter().flatten().map(|flag| match flag {
            LinuxSeccompFilterFlag::SeccompFilterFlagLog => libc::SECCOMP_FILTER_FLAG_LOG,
            LinuxSeccompFilterFlag::SeccompFilterFlagSpecAllow => libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW,
            // There is neither another thread nor a listener.
            LinuxSeccompFilterFlag::SeccompFilterFlagTsync
            | LinuxSeccompFilterFlag::SeccompFilterFlagWaitKillableRecv => 0,
        });
        Ok(Self { program, flags: flags.fold(0, |all, flag| all | flag) })
    }

    /// Installs it for this process, which needs `CAP_SYS_ADMIN` or `no_new_privs`.
    pub fn install(&self) -> Result<()> {
        let len = self.program.len().try_into().context("the filter is too long")?;
        let program = libc::sock_fprog { len, filter: self.program.as_ptr().cast_mut() };
        // SAFETY: the kernel only reads the program, which has `len` instructions and outlives the call.
        Errno::result(unsafe {
            libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, self.flags, &raw const program)
        })?;
        Ok(())
    }
}

fn action(action: LinuxSeccompAction, errno: Option<u32>) -> Result<ScmpAction> {
    let errno = errno.unwrap_or(libc::EPERM.unsigned_abs());
    let errno = u16::try_from(errno).with_context(|| format!("{errno} is not an error number"))?;
    Ok(match action {
        LinuxSeccompAction::ScmpActAllow => ScmpAction::Allow,
        LinuxSeccompAction::ScmpActLog => ScmpAction::Log,
        LinuxSeccompAction::ScmpActErrno => ScmpAction::Errno(errno.into()),
        LinuxSeccompAction::ScmpActTrace => ScmpAction::Trace(errno),
        LinuxSeccompAction::ScmpActTrap => ScmpAction::Trap,
        LinuxSeccompAction::ScmpActKill | LinuxSeccompAction::ScmpActKillThread => ScmpAction::KillThread,
        LinuxSeccompAction::ScmpActKillProcess => ScmpAction::KillProcess,
        LinuxSeccompAction::ScmpActNotify => {
            bail!("{action} needs a listener, which rn does not connect: allow or deny these calls")
        }
    })
}

fn add(
    context: &mut ScmpFilterContext,
    rule: &LinuxSyscall,
    default: ScmpAction,
    prologue: &Prologue<'_>,
) -> Result<()> {
    let action = action(rule.action(), rule.errno_ret())?;
    // libseccomp refuses a rule that changes nothing.
    if action == default {
        return Ok(());
    }
    let args = rule.args().as_deref().unwrap_or_default();
    let conditions: Vec<ScmpArgCompare> = args.iter().map(condition).collect::<Result<_>>()?;
    // All conditions must hold. But if an argument has several, one is enough, as in runc.
    let indices: BTreeSet<usize> = args.iter().map(LinuxSeccompArg::index).collect();
    let alternatives: Vec<&[ScmpArgCompare]> =
        if indices.len() < args.len() { conditions.chunks(1).collect() } else { vec![&conditions] };
    for name in rule.names().iter().filter(|name| !prologue.allows(name)) {
        let Ok(call) = ScmpSyscall::from_name(name) else { continue };
        for conditions in &alternatives {
            context
                .add_rule_conditional(action, call, conditions)
                .with_context(|| format!("add the rule for {name}"))?;
        }
    }
    Ok(())
}

fn condition(arg: &LinuxSeccompArg) -> Result<ScmpArgCompare> {
    let (operator, value) = match arg.op() {
        LinuxSeccompOperator::ScmpCmpNe => (ScmpCompareOp::NotEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpLt => (ScmpCompareOp::Less, arg.value()),
        LinuxSeccompOperator::ScmpCmpLe => (ScmpCompareOp::LessOrEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpEq => (ScmpCompareOp::Equal, arg.value()),
        LinuxSeccompOperator::ScmpCmpGe => (ScmpCompareOp::GreaterEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpGt => (ScmpCompareOp::Greater, arg.value()),
        LinuxSeccompOperator::ScmpCmpMaskedEq => {
            (ScmpCompareOp::MaskedEqual(arg.value()), arg.value_two().unwrap_or_default())
        }
    };
    Ok(ScmpArgCompare::new(arg.index().try_into()?, operator, value))
}

fn export(context: &ScmpFilterContext) -> Result<Vec<sock_filter>> {
    let mut file = File::from(memfd_create(c"seccomp", MFdFlags::MFD_CLOEXEC)?);
    context.export_bpf(&file)?;
    file.rewind()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let instruction = |bytes: &[u8]| {
        let [c0, c1, jt, jf, k @ ..] = <[u8; 8]>::try_from(bytes)?;
        Ok(sock_filter { code: u16::from_ne_bytes([c0, c1]), jt, jf, k: u32::from_ne_bytes(k) })
    };
    bytes.chunks(size_of::<sock_filter>()).map(instruction).collect()
}
