//! Compiles a seccomp profile to a filter for the kernel.
//!
//! libcontainer's own code has no answer for calls that are newer than the profile, and confuses mask and value of masked
//! comparisons, which lets `clone` create namespaces.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{Read, Seek},
};

use anyhow::{Context, Result, bail};
use libc::{BPF_ABS, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET, BPF_W, sock_filter};
use libseccomp::{ScmpAction, ScmpArch, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall};
use nix::{
    errno::Errno,
    sys::memfd::{MFdFlags, memfd_create},
};
use oci_spec::runtime::{
    Arch, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag, LinuxSeccompOperator,
    LinuxSyscall,
};

/// The architectures whose new calls get `ENOSYS`. Their values are those of `seccomp_data.arch`.
const ARCHITECTURES: [Arch; 4] =
    [Arch::ScmpArchX86_64, Arch::ScmpArchX86, Arch::ScmpArchAarch64, Arch::ScmpArchArm];

/// From here on, numbers are not given out in order: they are ARM's private calls, or those of the x32 ABI.
const IRREGULAR: u32 = 0xf_0000;

/// A compiled profile.
pub struct Filter {
    program: Vec<sock_filter>,
    flags: libc::c_ulong,
}

impl Filter {
    /// Calls that this machine's libseccomp does not know are left out, as by runc.
    pub fn compile(profile: &LinuxSeccomp) -> Result<Self> {
        let default = action(profile.default_action(), profile.default_errno_ret())?;
        let mut context = ScmpFilterContext::new(default)?;
        for arch in profile.architectures().iter().flatten() {
            context.add_arch(arch.to_string().parse()?).with_context(|| format!("add {arch}"))?;
        }
        let rules = profile.syscalls().as_deref().unwrap_or_default();
        for rule in rules {
            add(&mut context, rule, default)?;
        }
        let mut program = Vec::new();
        if !matches!(default, ScmpAction::Allow | ScmpAction::Log | ScmpAction::Trace(_)) {
            for arch in ARCHITECTURES {
                let token = arch.to_string().parse()?;
                if context.is_arch_present(token)? {
                    program
                        .extend(newest(rules, token).into_iter().flat_map(|last| enosys_above(arch, last)));
                }
            }
        }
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

fn add(context: &mut ScmpFilterContext, rule: &LinuxSyscall, default: ScmpAction) -> Result<()> {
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
    for name in rule.names() {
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

/// The highest number among the calls that the rules name.
fn newest(rules: &[LinuxSyscall], arch: ScmpArch) -> Option<u32> {
    let names = rules.iter().flat_map(LinuxSyscall::names);
    let calls = names.filter_map(|name| ScmpSyscall::from_name_by_arch(name, arch).ok());
    calls.filter_map(|call| u32::try_from(i32::from(call)).ok()).filter(|number| *number < IRREGULAR).max()
}

/// Instructions that answer calls above `last` with `ENOSYS`, and go on for all others. The profile's author cannot have
/// meant them, and C libraries fall back to older calls only after this error.
fn enosys_above(arch: Arch, last: u32) -> [sock_filter; 6] {
    // Offsets in `seccomp_data`.
    const NUMBER: u32 = 0;
    const ARCH: u32 = 4;
    let op = |code: u32, k, jt, jf| sock_filter { code: u16::try_from(code).unwrap_or(u16::MAX), jt, jf, k };
    [
        op(BPF_LD | BPF_W | BPF_ABS, ARCH, 0, 0),
        op(BPF_JMP | BPF_JEQ, arch as u32, 0, 4),
        op(BPF_LD | BPF_W | BPF_ABS, NUMBER, 0, 0),
        op(BPF_JMP | BPF_JGT, last, 0, 2),
        op(BPF_JMP | BPF_JGE, IRREGULAR, 1, 0),
        op(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs(), 0, 0),
    ]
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
