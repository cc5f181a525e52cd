//! The seccomp filter of a container. Pure.
//!
//! An allow list with the same effect as Docker's: a system call that is not listed fails with `EPERM`, or with `ENOSYS`
//! if it is newer than all that are. Some are allowed only with a capability. New user namespaces, exotic socket families and unusual personalities are not allowed.

use oci_spec::runtime::{
    Arch, Capabilities, Capability, LinuxSeccomp,
    LinuxSeccompAction::{ScmpActAllow, ScmpActErrno},
    LinuxSeccompArgBuilder, LinuxSeccompBuilder,
    LinuxSeccompOperator::{ScmpCmpEq, ScmpCmpLt, ScmpCmpMaskedEq},
    LinuxSyscallBuilder,
};

/// System calls that are always allowed.
const ALWAYS: &str = "
    accept accept4 access adjtimex alarm bind brk cachestat capget capset chdir chmod chown chown32 clock_adjtime
    clock_adjtime64 clock_getres clock_getres_time64 clock_gettime clock_gettime64 clock_nanosleep clock_nanosleep_time64
    close close_range connect copy_file_range creat dup dup2 dup3 epoll_create epoll_create1 epoll_ctl epoll_ctl_old
    epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old eventfd eventfd2 execve execveat exit exit_group faccessat faccessat2
    fadvise64 fadvise64_64 fallocate fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown fchown32 fchownat fcntl fcntl64
    fdatasync fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64 fstatat64 fstatfs fstatfs64 fsync
    ftruncate ftruncate64 futex futex_requeue futex_time64 futex_wait futex_waitv futex_wake futimesat getcpu getcwd
    getdents getdents64 getegid getegid32 geteuid geteuid32 getgid getgid32 getgroups getgroups32 getitimer getpeername
    getpgid getpgrp getpid getppid getpriority getrandom getresgid getresgid32 getresuid getresuid32 getrlimit
    get_robust_list getrusage getsid getsockname getsockopt get_thread_area gettid gettimeofday getuid getuid32 getxattr
    getxattrat inotify_add_watch inotify_init inotify_init1 inotify_rm_watch io_cancel ioctl io_destroy io_getevents
    io_pgetevents io_pgetevents_time64 ioprio_get ioprio_set io_setup io_submit ipc kill landlock_add_rule
    landlock_create_ruleset landlock_restrict_self lchown lchown32 lgetxattr link linkat listen listmount listxattr
    listxattrat llistxattr _llseek lremovexattr lseek lsetxattr lstat lstat64 madvise map_shadow_stack membarrier memfd_create
    memfd_secret mincore mkdir mkdirat mknod mknodat mlock mlock2 mlockall mmap mmap2 mprotect mq_getsetattr mq_notify
    mq_open mq_timedreceive mq_timedreceive_time64 mq_timedsend mq_timedsend_time64 mq_unlink mremap mseal msgctl msgget
    msgrcv msgsnd msync munlock munlockall munmap name_to_handle_at nanosleep newfstatat _newselect open openat openat2 pause
    pidfd_open pidfd_send_signal pipe pipe2 pkey_alloc pkey_free pkey_mprotect poll ppoll ppoll_time64 prctl pread64 preadv
    preadv2 prlimit64 process_mrelease process_vm_readv process_vm_writev pselect6 pselect6_time64 ptrace pwrite64 pwritev pwritev2 read readahead readlink
    readlinkat readv recv recvfrom recvmmsg recvmmsg_time64 recvmsg remap_file_pages removexattr removexattrat rename renameat
    renameat2 restart_syscall riscv_flush_icache riscv_hwprobe rmdir rseq rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn
    rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 rt_tgsigqueueinfo sched_getaffinity sched_getattr sched_getparam
    sched_get_priority_max sched_get_priority_min sched_getscheduler sched_rr_get_interval sched_rr_get_interval_time64
    sched_setaffinity sched_setattr sched_setparam sched_setscheduler sched_yield seccomp select semctl semget semop
    semtimedop semtimedop_time64 send sendfile sendfile64 sendmmsg sendmsg sendto setfsgid setfsgid32 setfsuid setfsuid32
    setgid setgid32 setgroups setgroups32 setitimer setpgid setpriority setregid setregid32 setresgid setresgid32
    setresuid setresuid32 setreuid setreuid32 setrlimit set_robust_list setsid setsockopt set_thread_area set_tid_address
    setuid setuid32 setxattr setxattrat shmat shmctl shmdt shmget shutdown sigaltstack signalfd signalfd4 sigprocmask
    sigreturn socketcall socketpair splice stat stat64 statfs statfs64 statmount statx symlink symlinkat sync sync_file_range
    syncfs sysinfo tee tgkill time timer_create timer_delete timer_getoverrun timer_gettime timer_gettime64 timer_settime
    timer_settime64 timerfd_create timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 times tkill truncate
    truncate64 ugetrlimit umask uname unlink unlinkat uretprobe utime utimensat utimensat_time64 utimes vfork vmsplice wait4
    waitid waitpid write writev";

/// System calls that need a capability.
const WITH_CAPABILITY: [(Capability, &str); 14] = [
    (Capability::DacReadSearch, "open_by_handle_at"),
    (
        Capability::SysAdmin,
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie lsm_get_self_attr lsm_list_modules \
         lsm_set_self_attr mount mount_setattr move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname \
         sethostname setns syslog umount umount2 unshare",
    ),
    (Capability::SysBoot, "reboot"),
    (Capability::SysChroot, "chroot"),
    (Capability::SysModule, "delete_module finit_module init_module"),
    (Capability::SysPacct, "acct"),
    (Capability::SysPtrace, "kcmp pidfd_getfd process_madvise"),
    (Capability::SysRawio, "ioperm iopl"),
    (Capability::SysTime, "clock_settime clock_settime64 settimeofday stime"),
    (Capability::SysTtyConfig, "vhangup"),
    (Capability::SysNice, "get_mempolicy mbind move_pages set_mempolicy set_mempolicy_home_node"),
    (Capability::Syslog, "syslog"),
    (Capability::Bpf, "bpf"),
    (Capability::Perfmon, "perf_event_open"),
];

/// The flags of `clone(2)` that create namespaces.
const NEW_NAMESPACES: u64 = 0x7e02_0000;
/// The kernel's ciphers, which have had holes that lead out of containers.
const AF_ALG: u64 = 38;
/// It reaches the hypervisor.
const AF_VSOCK: u64 = 40;
/// Above all socket families. The kernel reads only 32 of the argument's bits, so "greater than" would allow any family.
const AF_END: u64 = 48;
/// Allowed personalities: Linux, with flags that old programs need, and the query for the current one.
const PERSONALITIES: [u64; 5] = [0x0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// The filter for a container with these capabilities.
pub fn profile(capabilities: &Capabilities) -> oci_spec::Result<LinuxSeccomp> {
    let rule = |name: &str| LinuxSyscallBuilder::default().names([name.to_owned()]);
    let first_arg = |op, value: u64| LinuxSeccompArgBuilder::default().index(0_usize).op(op).value(value);
    let allow_if =
        |name, arg: LinuxSeccompArgBuilder| rule(name).action(ScmpActAllow).args([arg.build()?]).build();

    let mut allowed: Vec<_> =
        ALWAYS.split_whitespace().chain(ARCHITECTURE.split_whitespace()).map(str::to_owned).collect();
    let granted = WITH_CAPABILITY.iter().filter(|(capability, _)| capabilities.contains(capability));
    for call in granted.flat_map(|(_, calls)| calls.split_whitespace()).map(str::to_owned) {
        if !allowed.contains(&call) {
            allowed.push(call);
        }
    }
    let mut rules = vec![LinuxSyscallBuilder::default().names(allowed).action(ScmpActAllow).build()?];
    rules.push(allow_if("socket", first_arg(ScmpCmpLt, AF_ALG))?);
    for family in (AF_ALG + 1..AF_END).filter(|family| *family != AF_VSOCK) {
        rules.push(allow_if("socket", first_arg(ScmpCmpEq, family))?);
    }
    for personality in PERSONALITIES {
        rules.push(allow_if("personality", first_arg(ScmpCmpEq, personality))?);
    }
    if !capabilities.contains(&Capability::SysAdmin) {
        rules.push(allow_if("clone", first_arg(ScmpCmpMaskedEq, NEW_NAMESPACES).value_two(0_u64))?);
        // A filter cannot see the flags of `clone3`, which are in memory. `ENOSYS` makes libraries fall back to `clone`.
        rules.push(rule("clone3").action(ScmpActErrno).errno_ret(libc::ENOSYS.unsigned_abs()).build()?);
    }
    LinuxSeccompBuilder::default()
        .default_action(ScmpActErrno)
        .default_errno_ret(libc::EPERM.unsigned_abs())
        .architectures(ARCHITECTURES)
        .syscalls(rules)
        .build()
}

/// Without x32, which distributions leave out or switch off. The filter is built for each start and each exec, which is
/// much slower with it.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURES: [Arch; 2] = [Arch::ScmpArchX86_64, Arch::ScmpArchX86];
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: &str = "arch_prctl modify_ldt";
#[cfg(target_arch = "aarch64")]
const ARCHITECTURES: [Arch; 2] = [Arch::ScmpArchAarch64, Arch::ScmpArchArm];
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: &str =
    "arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush set_tls sync_file_range2";
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
const ARCHITECTURES: [Arch; 0] = [];
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
const ARCHITECTURE: &str = "";

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn allowed(capabilities: &[Capability], call: &str) -> bool {
        let profile = profile(&capabilities.iter().copied().collect()).unwrap();
        profile.syscalls().iter().flatten().any(|rule| {
            rule.action() == ScmpActAllow && rule.args().is_none() && rule.names().contains(&call.into())
        })
    }

    #[test]
    fn dangerous_calls_need_their_capability() {
        for call in [
            "mount",
            "bpf",
            "unshare",
            "setns",
            "kexec_load",
            "add_key",
            "keyctl",
            "userfaultfd",
            "io_uring_setup",
        ] {
            assert!(!allowed(&[Capability::Chown], call), "{call}");
        }
        assert!(allowed(&[Capability::SysAdmin], "mount"));
        assert!(allowed(&[Capability::SysChroot], "chroot"));
        assert!(allowed(&[], "openat2"));
        assert!(!allowed(&[], "clone"), "only without new namespaces");
    }

    #[test]
    fn no_call_is_named_twice() {
        let mut names: Vec<&str> = ALWAYS.split_whitespace().collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }
}
