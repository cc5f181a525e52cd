#!/usr/bin/env bash
# Runs a program as root on user-mode Linux: cargo's runner for `make test-kernel`. The program sees this machine's
# files, and its changes are discarded.
#
#   RN_KERNEL=DIR/linux cluster-tests/kernel/run.sh PROGRAM [ARGUMENT...]
set -euo pipefail
here=$(realpath "$(dirname "$0")")
out=$(mktemp -d)
trap 'kill "$kernel" 2>/dev/null || true; rm -rf "$out"' EXIT
trap 'exit 143' TERM INT
{
    export -p | grep -E '^declare -x (CARGO|RN_|RUST_|PATH=|HOME=)' || true
    echo 'export RN_SKIPS=/out/skips'
    printf 'cd %q\n' "$PWD"
    printf '%q ' "$@"
} >"$out/command"
# The kernel has one CPU, and each system call is a switch between two processes of this machine. That is several times as fast
# if both stay on the same CPU.
cpu=$(awk '{print $39}' /proc/self/stat)
# The kernel's memory is a sparse file in TMPDIR. Warnings are logged, because they may explain why the kernel hangs later.
TMPDIR=/dev/shm taskset -c "$cpu" "$RN_KERNEL" mem="${RN_KERNEL_MEMORY:-8G}" root=/dev/root rootfstype=hostfs rootflags=/ ro \
    loglevel=5 init="$here/init" rn.out="$out" con=null con0=fd:0,fd:1 </dev/null 2>"$out/log" &
kernel=$!
wait "$kernel" || true
[ ! -s "$out/skips" ] || cat "$out/skips" >>"${RN_SKIPS:-/dev/stderr}"
[ -s "$out/status" ] || { tail -20 "$out/log" >&2; echo "the kernel ended before the program did" >&2; exit 1; }
exit "$(cat "$out/status")"
