#!/usr/bin/env bash
# Runs all checks of a release on the current commit, and prints a table. A check has parts, such as seeds. Those that have passed on
# this commit are not run again, so the same command goes on after an interruption or a failure.
#
#   deploy/scripts/release-check.sh TARGET_DIR [CHECK...]     the logs are in TARGET_DIR/release-check/COMMIT
set -euo pipefail
target=$(realpath -m "$1")
shift
cd "$(dirname "$0")/../.."
all=(check test test-upgrade test-clients sim chaos test-kernel test-vm fuzz packages cargo-install)
checks=("${@:-${all[@]}}")
for check in "${checks[@]}"; do
    if [[ " ${all[*]} " != *" $check "* ]]; then
        echo "there is no check $check: choose from ${all[*]}" >&2
        exit 2
    fi
done
if [ -n "$(git status --porcelain)" ]; then
    echo "this clone has uncommitted changes, and results count for a commit: commit or stash them" >&2
    exit 2
fi
commit=$(git rev-parse --short=8 HEAD)
results=$target/release-check/$commit
mkdir -p "$results"
# These would narrow a check down.
unset MAKEFLAGS ONLY TESTS THEME COMMIT SITE SEED FIRST RN_TEST_SITE
export OPTIMISED=1

parts() { # of a check
    case $1 in
        test-upgrade) cut -d' ' -f1 cluster-tests/data/releases ;;
        sim) seq 0 100 1900 ;;
        chaos) seq 0 199 ;;
        test-kernel) sed -n 's/^TESTS ?= //p' Makefile | tr ' ' '\n' ;;
        test-vm) sed -n '/packages/!s/^mod \(.*\);$/\1/p' cluster-tests/tests/vm/main.rs ;;
        fuzz) basename -s .rs cluster-tests/fuzz/fuzz_targets/*.rs ;;
        packages) printf '%s\n' archive deb ;;
        *) echo all ;;
    esac
}

run() { # a check's part
    case $1/$2 in
        test/*) RN_REQUIRE=1 make test ;;
        test-upgrade/*) make test-upgrade COMMIT="$2" ;;
        sim/*) make sim FIRST="$2" SEEDS=100 ;;
        chaos/*) RN_PROGRAMS=$target/packages/build/release "$target/debug/rn-chaos" --seed "$2" ;;
        test-kernel/*) make test-kernel TESTS="$2" ;;
        test-vm/*) make test-vm THEME="$2::" ;;
        fuzz/*) make fuzz TARGET="$2" RUNS=-1 DURATION=60 ;;
        packages/archive) make dist ;;
        packages/deb) make test-vm THEME=packages ;;
        cargo-install/*) cargo_install ;;
        *) make "$1" ;;
    esac
}

# As in docs/install.md.
cargo_install() {
    deploy/scripts/rocksdb.sh "$target/rocksdb" || return
    if [ -e "$target/rocksdb/librocksdb.a" ]; then
        export ROCKSDB_LIB_DIR=$target/rocksdb ROCKSDB_INCLUDE_DIR=$target/rocksdb/include ROCKSDB_STATIC=1
    fi
    local root=$target/cargo-install
    cargo install --locked --force --root "$root" --target-dir "$root/build" --git "file://$PWD" --rev "$commit" rnd rnctl rn-shim &&
        "$root/bin/rnd" --version && "$root/bin/rnctl" --version && "$root/bin/rn-shim" version
}

record() { # runs a check's part, and leaves its seconds in a file that is named for the outcome
    local file=$results/$1.$2 began=$SECONDS outcome=passed
    # Without a trap, the shell would go on after a program that handles the signal, and record a failure.
    trap 'exit 255' INT TERM
    run "$1" "$2" >"$file.log" 2>&1 || outcome=failed
    if [ "$(git rev-parse --short=8 HEAD)$(git status --porcelain)" != "$commit" ]; then
        echo "the clone is no longer as in $commit, so $1 $2 does not count" >&2
        exit 255
    fi
    # A failure stays on record even if the part passes later: it has found a fault.
    [ $outcome = passed ] || cat "$file.log" >>"$file.failures"
    echo $((SECONDS - began)) >"$file.$outcome"
    echo "$1 $2: $outcome"
}

open_parts() { # of a check
    local part
    for part in $(parts "$1"); do
        [ -e "$results/$1.$part.passed" ] || echo "$part"
    done
}

table() {
    local check passed failed total result row='%-14s %-10s %-12s %-14s %s\n'
    shopt -s nullglob
    # shellcheck disable=SC2059 # one format for all rows
    printf "\n$row" CHECK RESULT PASSED "EVER FAILED" MINUTES
    for check in "${all[@]}"; do
        passed=("$results/$check".*.passed) failed=("$results/$check".*.failed) total=$(parts "$check" | wc -l)
        result=open
        [ ${#failed[@]} = 0 ] || result=FAILED
        [ ${#passed[@]} != "$total" ] || result=passed
        # shellcheck disable=SC2059
        printf "$row" "$check" $result "${#passed[@]} of $total" ${#failed[@]} \
            "$(awk '{ seconds += $1 } END { printf "%.0f", seconds / 60 }' /dev/null "${passed[@]}")"
    done
    echo "commit $commit; logs in $results"
}

export target commit results
export -f run cargo_install record
trap table EXIT
for check in "${checks[@]}"; do
    [ -n "$(open_parts "$check")" ] || continue
    # Parts that need one core at most are built once, and then run side by side.
    at_once=$(nproc)
    case $check in
        # A seed mostly waits for timeouts.
        chaos) make chaos SEEDS=0; at_once=$((2 * at_once + 1)) ;;
        test-kernel) make test-kernel TESTS=none ;;
        fuzz) make fuzz TARGET=token RUNS=0 ;;
        *) at_once=1 ;;
    esac
    open_parts "$check" | xargs -n 1 -P "$at_once" bash -c 'record "$@"' record "$check"
done
for check in "${checks[@]}"; do
    [ -z "$(open_parts "$check")" ]
done
