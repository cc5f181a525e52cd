#![allow(clippy::unwrap_used)]

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use libc::{BPF_ALU, BPF_AND, BPF_JA, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET};
use libseccomp::ScmpArch;
use oci_spec::runtime::Arch;
use serde_json::json;

use super::{prologue::ARCHITECTURES, *};

/// Runs a filter as the kernel does.
fn verdict(filter: &Filter, arch: Arch, number: u32, first_arg: u32) -> u32 {
    let data = [number, arch as u32, 0, 0, first_arg, 0];
    let (mut accumulator, mut next) = (0, 0);
    loop {
        let sock_filter { code, jt, jf, k } = filter.program[next];
        let branch = |holds| usize::from(if holds { jt } else { jf });
        next += 1;
        match (u32::from(code) & 0x07, u32::from(code) & 0xf8) {
            (BPF_RET, _) => return k,
            (BPF_LD, _) => accumulator = data[k as usize / 4],
            (BPF_ALU, BPF_AND) => accumulator &= k,
            (BPF_JMP, BPF_JA) => next += k as usize,
            (BPF_JMP, BPF_JEQ) => next += branch(accumulator == k),
            (BPF_JMP, BPF_JGE) => next += branch(accumulator >= k),
            (BPF_JMP, BPF_JGT) => next += branch(accumulator > k),
            _ => panic!("instruction {code:#x}"),
        }
    }
}

/// Calls of all architectures, and those beyond: ARM's private ones, x32's and -1.
fn all_numbers() -> impl Iterator<Item = u32> {
    (0..520).chain(0xf_0000..0xf_0008).chain(0x4000_0000..0x4000_0040).chain([u32::MAX])
}

/// Most calls are allowed, and some are in several rules.
fn random_profile(seed: usize) -> LinuxSeccomp {
    let known = [ScmpArch::X8664, ScmpArch::X86, ScmpArch::Arm].into_iter().flat_map(|arch| {
        all_numbers().filter_map(move |n| ScmpSyscall::from(n.cast_signed()).get_name_by_arch(arch).ok())
    });
    let known: BTreeSet<String> = known.chain(["no_such_call".into()]).collect();
    let draw = |name: &str| BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, name)) % 100;
    let names = |share: std::ops::Range<u64>| {
        known.iter().filter(|name| share.contains(&draw(name))).collect::<Vec<_>>()
    };
    let architectures = [
        json!([]),
        json!(["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"]),
        json!(["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"]),
        json!(["SCMP_ARCH_X86_64", "SCMP_ARCH_X32"]),
    ];
    let profile = json!({
        "defaultAction": if seed.is_multiple_of(5) { "SCMP_ACT_LOG" } else { "SCMP_ACT_ERRNO" },
        "architectures": architectures[seed % architectures.len()],
        "syscalls": [
            { "names": names(0..10), "action": "SCMP_ACT_KILL" },
            { "names": names(5..75), "action": "SCMP_ACT_ALLOW" },
            { "names": names(70..80), "action": "SCMP_ACT_ALLOW", "args": [{ "index": 0, "value": 3, "op": "SCMP_CMP_EQ" }] },
        ],
    });
    serde_json::from_value(profile).unwrap()
}

#[test]
fn prologue_allows_exactly_what_libseccomp_would() {
    let (mut compared, mut different) = (0, 0);
    for seed in 0..48 {
        let profile = random_profile(seed);
        // It refuses some rules that contradict each other.
        let Ok(judge) = Filter::after(&Prologue::of(&profile).unwrap(), &profile) else { continue };
        let ours = Filter::compile(&profile).unwrap();
        for (arch, number) in ARCHITECTURES.into_iter().flat_map(|arch| all_numbers().map(move |n| (arch, n)))
        {
            for arg in [0, 1, 2, 3, 11, 21] {
                let [wanted, got] = [&judge, &ours].map(|filter| verdict(filter, arch, number, arg));
                assert_eq!(got, wanted, "seed {seed}: call {number}({arg}) on {arch}");
            }
        }
        compared += 1;
        different += usize::from(ours.program.len() != judge.program.len());
    }
    assert!(
        compared > 40 && different > 24,
        "{compared} profiles were compared, {different} with another program"
    );
}
