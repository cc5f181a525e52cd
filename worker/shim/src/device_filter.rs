//! Restricts the devices that a container may use, with cgroup v2.
//!
//! In cgroup v2 this is an eBPF program on the container's group, which the kernel runs for each open and mknod. In cgroup
//! v1 there is a controller with lists instead, which libcontainer fills. The rules are Docker's: a container may create any
//! device node, but open only harmless devices and those that it was given.

use std::{
    fs::File,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
};

use anyhow::{Context, Result};
use nix::errno::Errno;
use shim_wire::{DeviceAccess, DeviceRule};

/// Character devices that are always allowed: major and minor number, `None` for any minor
/// (`Documentation/admin-guide/devices.txt`).
const ALLOWED: [(u32, Option<u32>); 9] = [
    (1, Some(3)), // null
    (1, Some(5)), // zero
    (1, Some(7)), // full
    (1, Some(8)), // random
    (1, Some(9)), // urandom
    (5, Some(0)), // tty
    (5, Some(1)), // console
    (5, Some(2)), // ptmx
    (136, None),  // pts/*
];

/// Attaches the filter to a container's group. Does nothing if the devices are controlled by cgroup v1, nor in a user
/// namespace: no program can be loaded there, and no device be created, so a container has only those that are mounted in it.
pub fn attach(cgroup: &str, access: &DeviceAccess) -> Result<()> {
    if access.all || userns::current().is_some() {
        return Ok(());
    }
    let hierarchies = shim_wire::cgroup::hierarchies();
    if hierarchies.iter().any(|hierarchy| hierarchy.controllers.iter().any(|name| name == "devices")) {
        return Ok(());
    }
    match hierarchies.iter().find(|hierarchy| hierarchy.unified) {
        Some(unified) => {
            let group = File::open(unified.group(cgroup)).context("open the container's cgroup")?;
            attach_to(&group, &access.rules)
        }
        None => Ok(()),
    }
}

fn attach_to(group: &File, rules: &[DeviceRule]) -> Result<()> {
    let program = load(&assemble(rules))?;
    let attributes = AttachAttributes {
        target: group.as_raw_fd().unsigned_abs(),
        program: program.as_raw_fd().unsigned_abs(),
        kind: BPF_CGROUP_DEVICE,
        flags: BPF_F_ALLOW_MULTI,
    };
    bpf(BPF_PROG_ATTACH, &attributes).context("attach the device filter").map(drop)
}

// linux/bpf.h
const BPF_PROG_LOAD: libc::c_int = 5;
const BPF_PROG_ATTACH: libc::c_int = 8;
const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const BPF_CGROUP_DEVICE: u32 = 6;
const BPF_F_ALLOW_MULTI: u32 = 2;
const BPF_DEVCG_ACC_MKNOD: i32 = 1;
const BPF_DEVCG_DEV_BLOCK: i32 = 1;
const BPF_DEVCG_DEV_CHAR: i32 = 2;

#[repr(C)]
struct LoadAttributes {
    kind: u32,
    length: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
}

#[repr(C)]
struct AttachAttributes {
    target: u32,
    program: u32,
    kind: u32,
    flags: u32,
}

fn bpf<A>(command: libc::c_int, attributes: &A) -> Result<i64, Errno> {
    // SAFETY: `attributes` is a prefix of `union bpf_attr` with the given size; the kernel takes the rest as zero. The
    // pointers in it are valid during the call.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attributes), size_of::<A>()) };
    Errno::result(result)
}

fn load(program: &[Instruction]) -> Result<OwnedFd> {
    let license = c"Apache-2.0";
    let attributes = LoadAttributes {
        kind: BPF_PROG_TYPE_CGROUP_DEVICE,
        length: u32::try_from(program.len())?,
        instructions: program.as_ptr() as u64,
        license: license.as_ptr() as u64,
        log_level: 0,
        log_size: 0,
        log: 0,
        kernel_version: 0,
        flags: 0,
    };
    let fd = bpf(BPF_PROG_LOAD, &attributes).context("load the device filter")?;
    // SAFETY: the kernel has just made this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(i32::try_from(fd)?) })
}

/// One instruction (`struct bpf_insn`).
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Instruction {
    code: u8,
    registers: u8,
    offset: i16,
    immediate: i32,
}

// Opcodes, named as in linux/filter.h.
const LDX_W: u8 = 0x61;
const MOV64_REG: u8 = 0xbf;
const MOV64_IMM: u8 = 0xb7;
const AND32_IMM: u8 = 0x54;
const RSH32_IMM: u8 = 0x74;
const JNE_IMM: u8 = 0x55;
const EXIT: u8 = 0x95;

const fn op(code: u8, to: u8, from: u8, offset: i16, immediate: i32) -> Instruction {
    Instruction { code, registers: to | (from << 4), offset, immediate }
}

/// Assembles the program. Register 1 points to `struct bpf_cgroup_dev_ctx { u32 access_type /* access << 16 | kind */,
/// major, minor }`; the program returns 1 to allow the access.
fn assemble(rules: &[DeviceRule]) -> Vec<Instruction> {
    let mut program = vec![
        op(LDX_W, 2, 1, 0, 0),     // r2 = access_type
        op(MOV64_REG, 3, 2, 0, 0), // r3 = access
        op(RSH32_IMM, 3, 0, 0, 16),
        op(AND32_IMM, 2, 0, 0, 0xffff), // r2 = kind
        op(LDX_W, 4, 1, 4, 0),          // r4 = major
        op(LDX_W, 5, 1, 8, 0),          // r5 = minor
        op(MOV64_IMM, 0, 0, 0, 1),      // r0 = allow
        // Only mknod: allow.
        op(JNE_IMM, 3, 0, 1, BPF_DEVCG_ACC_MKNOD),
        op(EXIT, 0, 0, 0, 0),
    ];
    for rule in rules {
        allow(&mut program, rule);
    }
    // Refuse block devices. The jump's target is filled in below, when the end is known.
    let refuse_blocks = program.len();
    program.push(op(JNE_IMM, 2, 0, 0, BPF_DEVCG_DEV_CHAR));
    for (major, minor) in ALLOWED {
        let after = if minor.is_some() { 2 } else { 1 };
        program.push(op(JNE_IMM, 4, 0, after, i32::try_from(major).unwrap_or(-1)));
        if let Some(minor) = minor {
            program.push(op(JNE_IMM, 5, 0, 1, i32::try_from(minor).unwrap_or(-1)));
        }
        program.push(op(EXIT, 0, 0, 0, 0));
    }
    let refuse = program.len();
    if let Some(jump) = program.get_mut(refuse_blocks) {
        jump.offset = i16::try_from(refuse - refuse_blocks - 1).unwrap_or(0);
    }
    program.push(op(MOV64_IMM, 0, 0, 0, 0));
    program.push(op(EXIT, 0, 0, 0, 0));
    program
}

/// Allows what a rule matches. Each condition that does not hold jumps to the code after the rule.
fn allow(program: &mut Vec<Instruction>, rule: &DeviceRule) {
    let kind = rule.block.map(|block| if block { BPF_DEVCG_DEV_BLOCK } else { BPF_DEVCG_DEV_CHAR });
    let number = |n: u32| i32::try_from(n).unwrap_or(-1);
    let mut conditions: Vec<Instruction> =
        [(2, kind), (4, rule.major.map(number)), (5, rule.minor.map(number))]
            .into_iter()
            .filter_map(|(register, value)| Some(op(JNE_IMM, register, 0, 0, value?)))
            .collect();
    // The access must not include more than the rule allows.
    let others = !i32::try_from(rule.access).unwrap_or(0) & 0xffff;
    conditions.extend([op(MOV64_REG, 6, 3, 0, 0), op(AND32_IMM, 6, 0, 0, others), op(JNE_IMM, 6, 0, 0, 0)]);
    let length = conditions.len();
    for (n, condition) in conditions.iter_mut().enumerate().filter(|(_, c)| c.code == JNE_IMM) {
        condition.offset = i16::try_from(length - n).unwrap_or(0);
    }
    program.extend(conditions);
    program.push(op(EXIT, 0, 0, 0, 0));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    /// Runs the program in a small interpreter and returns its answer.
    fn allows(access: i32, kind: i32, major: i64, minor: i64) -> bool {
        allowed(&[], access, kind, major, minor)
    }

    fn allowed(rules: &[DeviceRule], access: i32, kind: i32, major: i64, minor: i64) -> bool {
        let program = assemble(rules);
        let context = [i64::from((access << 16) | kind), major, minor];
        let mut registers = [0i64; 10];
        let mut at = 0usize;
        loop {
            let Instruction { code, registers: which, offset, immediate } = program[at];
            let (to, immediate) = (usize::from(which & 15), i64::from(immediate));
            at += 1;
            let jump = match code {
                LDX_W => {
                    registers[to] = context[usize::try_from(offset / 4).unwrap()];
                    false
                }
                MOV64_REG => {
                    registers[to] = registers[usize::from(which >> 4)];
                    false
                }
                MOV64_IMM => {
                    registers[to] = immediate;
                    false
                }
                AND32_IMM => {
                    registers[to] &= immediate;
                    false
                }
                RSH32_IMM => {
                    registers[to] >>= immediate;
                    false
                }
                JNE_IMM => registers[to] != immediate,
                EXIT => return registers[0] == 1,
                _ => panic!("unknown code {code:#x}"),
            };
            if jump {
                at += usize::try_from(offset).unwrap();
            }
        }
    }

    #[test]
    fn only_harmless_devices_are_opened() {
        const READ_WRITE: i32 = 2 | 4;
        for minor in [3, 5, 7, 8, 9] {
            assert!(allows(READ_WRITE, 2, 1, minor));
        }
        assert!(allows(READ_WRITE, 2, 136, 77), "any terminal");
        assert!(!allows(READ_WRITE, 2, 1, 1), "/dev/mem");
        assert!(!allows(READ_WRITE, 1, 8, 0), "a disk");
        assert!(!allows(READ_WRITE, 1, 1, 3), "a ram disk with the numbers of /dev/null");
        assert!(allows(1, 1, 8, 0), "a disk's node may be made");
        assert!(!allows(1 | READ_WRITE, 1, 8, 0));
    }

    #[test]
    fn a_rule_allows_what_it_names_and_no_more() {
        let rules = [
            DeviceRule { block: Some(false), major: Some(10), minor: Some(229), access: 2 | 4 },
            DeviceRule { block: Some(true), major: Some(8), minor: None, access: 2 },
        ];
        assert!(allowed(&rules, 2 | 4, 2, 10, 229), "/dev/fuse");
        assert!(!allowed(&rules, 2, 2, 10, 228), "its neighbour");
        assert!(!allowed(&rules, 2, 1, 10, 229), "a disk of its numbers");
        assert!(allowed(&rules, 2, 1, 8, 3) && !allowed(&rules, 4, 1, 8, 3), "to be read only");
        assert!(allowed(&rules, 2 | 4, 2, 1, 3), "/dev/null as ever");
    }

    #[test]
    fn the_kernel_takes_the_program() {
        if skip::unless(&[skip::Need::Root, skip::Need::Bpf]) {
            return;
        }
        let rule = DeviceRule { block: None, major: Some(8), minor: None, access: 2 };
        load(&assemble(&[rule])).unwrap();
    }
}
