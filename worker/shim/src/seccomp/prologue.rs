//! The instructions before those of libseccomp. They decide by a call's number alone, or go on.

use std::{collections::BTreeSet, ops::RangeInclusive};

use anyhow::Result;
use libc::{BPF_ABS, BPF_JA, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET, BPF_W, sock_filter};
use libseccomp::{ScmpArch, ScmpSyscall};
use oci_spec::runtime::{Arch, LinuxSeccomp, LinuxSeccompAction, LinuxSyscall};

/// The architectures that a prologue can tell apart. Their values are those of `seccomp_data.arch`.
pub const ARCHITECTURES: [Arch; 4] =
    [Arch::ScmpArchX86_64, Arch::ScmpArchX86, Arch::ScmpArchAarch64, Arch::ScmpArchArm];
/// From here on, numbers are not given out in order: they are ARM's private calls, or those of the x32 ABI.
const IRREGULAR: u32 = 0xf_0000;
/// On x86, these stand for further calls, whose rules libseccomp turns into conditions on them.
const MULTIPLEXERS: [&str; 2] = ["socketcall", "ipc"];
// Offsets in `seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCH_OFFSET: u32 = 4;

pub struct Prologue<'a> {
    rules: &'a [LinuxSyscall],
    /// Those of the profile and this machine's, as far as they are among [`ARCHITECTURES`].
    architectures: Vec<(Arch, ScmpArch)>,
    has_all_architectures: bool,
    allowed: BTreeSet<&'a str>,
}

impl<'a> Prologue<'a> {
    /// One that allows nothing yet.
    pub fn of(profile: &'a LinuxSeccomp) -> Result<Self> {
        let token = |arch: &Arch| arch.to_string().parse::<ScmpArch>();
        let mut wanted =
            profile.architectures().iter().flatten().map(token).collect::<Result<Vec<_>, _>>()?;
        wanted.push(ScmpArch::native());
        let known = ARCHITECTURES.iter().map(token).collect::<Result<Vec<_>, _>>()?;
        Ok(Self {
            rules: profile.syscalls().as_deref().unwrap_or_default(),
            has_all_architectures: wanted.iter().all(|token| known.contains(token)),
            architectures: ARCHITECTURES
                .into_iter()
                .zip(known)
                .filter(|(_, token)| wanted.contains(token))
                .collect(),
            allowed: BTreeSet::new(),
        })
    }

    /// Takes over the calls that the profile allows whatever their arguments. They are nearly all of it, and libseccomp's time
    /// grows with the square of its rules, for each start, exec and health check.
    pub fn take_plain_calls(&mut self) {
        if !self.has_all_architectures {
            return;
        }
        let is_plain = |rule: &LinuxSyscall| {
            rule.action() == LinuxSeccompAction::ScmpActAllow
                && rule.args().as_ref().is_none_or(Vec::is_empty)
        };
        let rules = self.rules;
        let names = |plain| {
            rules
                .iter()
                .filter(move |rule| is_plain(rule) == plain)
                .flat_map(LinuxSyscall::names)
                .map(String::as_str)
        };
        let restricted: BTreeSet<&str> = names(false).chain(MULTIPLEXERS).collect();
        let is_multiplexed = |name: &str| {
            self.architectures.iter().any(|(_, arch)| {
                ScmpSyscall::from_name_by_arch(name, *arch).ok()
                    != ScmpSyscall::from_name_by_arch_rewrite(name, *arch).ok()
            })
        };
        self.allowed =
            names(true).filter(|name| !restricted.contains(name) && !is_multiplexed(name)).collect();
    }

    pub fn allows(&self, name: &str) -> bool {
        self.allowed.contains(name)
    }

    /// If the profile `denies` what it does not name, calls that are newer than all of its own get `ENOSYS`. Its author cannot have
    /// meant them, and C libraries fall back to older calls only after this error.
    pub fn instructions(&self, denies: bool) -> Result<Vec<sock_filter>> {
        let mut program = Vec::new();
        for &(arch, token) in &self.architectures {
            let mut block = vec![op(BPF_LD | BPF_W | BPF_ABS, NUMBER_OFFSET, 0, 0)];
            for run in numbers(self.allowed.iter().copied(), token).chunk_by(|a, b| a + 1 == *b) {
                block.extend(answer(run[0]..=run[run.len() - 1], libc::SECCOMP_RET_ALLOW));
            }
            let named = numbers(self.rules.iter().flat_map(LinuxSyscall::names).map(String::as_str), token);
            if denies && let Some(newest) = named.iter().rfind(|number| **number < IRREGULAR) {
                block.extend(answer(
                    newest + 1..=IRREGULAR - 1,
                    libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs(),
                ));
            }
            program.extend([
                op(BPF_LD | BPF_W | BPF_ABS, ARCH_OFFSET, 0, 0),
                op(BPF_JMP | BPF_JEQ, arch as u32, 1, 0),
                op(BPF_JMP | BPF_JA, block.len().try_into()?, 0, 0),
            ]);
            program.extend(block);
        }
        Ok(program)
    }
}

/// Those of the calls that the architecture has, in ascending order.
fn numbers<'a>(names: impl Iterator<Item = &'a str>, arch: ScmpArch) -> Vec<u32> {
    let calls = names.filter_map(|name| ScmpSyscall::from_name_by_arch(name, arch).ok());
    let mut numbers: Vec<u32> = calls.filter_map(|call| i32::from(call).try_into().ok()).collect();
    numbers.sort_unstable();
    numbers
}

/// Ends the filter with `action` if the loaded number is in the range.
fn answer(range: RangeInclusive<u32>, action: u32) -> [sock_filter; 3] {
    [
        op(BPF_JMP | BPF_JGE, *range.start(), 0, 2),
        op(BPF_JMP | BPF_JGT, *range.end(), 1, 0),
        op(BPF_RET, action, 0, 0),
    ]
}

fn op(code: u32, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { code: u16::try_from(code).unwrap_or(u16::MAX), jt, jf, k }
}
