#!/usr/bin/env bash
# Runs all checks of a release on the current commit, and prints a table. A check has parts, such as seeds. One that has passed is
# not run again until a file changes that it may read. So the same command goes on after an interruption, or after a test was mended.
#
#   deploy/scripts/release-check.sh TARGET_DIR [CHECK...]     the logs are in TARGET_DIR/release-check
set -euo pipefail
target=$(realpath -m "$1")
shift
cd "$(dirname "$0")/../.."
all=(check test test-upgrade test-clients sim chaos takeovers builds hosts diagnoses borders test-kernel test-vm fuzz packages cargo-install)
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
results=$target/release-check
mkdir -p "$results"
# These would narrow a check down.
unset MAKEFLAGS ONLY TESTS THEME COMMIT SITE SEED FIRST NODES RN_TEST_SITE
export OPTIMISED=1

parts() { # of a check
    case $1 in
        test-upgrade) cut -d' ' -f1 cluster-tests/data/releases ;;
        sim) echo nodes && seq 0 100 1900 ;;
        chaos) seq 0 199 ;;
        takeovers) seq 0 10 50 ;;
        builds) seq 0 100 400 ;;
        diagnoses) seq 0 40 80 ;;
        borders) seq 0 24 96 ;;
        hosts) seq 0 50 150 ;;
        test-kernel) sed -n 's/^TESTS ?= //p' Makefile | tr ' ' '\n' ;;
        test-vm) sed -n '/packages/!s/^mod \(.*\);$/\1/p' cluster-tests/tests/vm/main.rs ;;
        fuzz) basename -s .rs cluster-tests/fuzz/fuzz_targets/*.rs ;;
        packages) printf '%s\n' archive lint installed ;;
        *) echo all ;;
    esac
}

run() { # a check's part
    case $1/$2 in
        test/*) RN_REQUIRE=1 make test ;;
        test-upgrade/*) make test-upgrade COMMIT="$2" ;;
        sim/nodes) make sim NODES=200 ;;
        sim/*) make sim FIRST="$2" SEEDS=100 ;;
        chaos/*) RN_PROGRAMS=$target/packages/build/release "$target/debug/rn-chaos" --seed "$2" ;;
        takeovers/*) make takeovers FIRST="$2" SEEDS=10 ;;
        builds/*) make builds FIRST="$2" SEEDS=100 ;;
        diagnoses/*) make diagnoses FIRST="$2" SEEDS=40 ;;
        borders/*) make borders FIRST="$2" SEEDS=24 ;;
        hosts/*) make hosts FIRST="$2" SEEDS=50 ;;
        test-kernel/*) make test-kernel TESTS="$2" ;;
        test-vm/*) make test-vm THEME="$2::" ;;
        fuzz/*) make fuzz TARGET="$2" RUNS=-1 DURATION=60 ;;
        packages/archive) make dist ;;
        packages/lint) make deb rpm && deploy/scripts/lint-packages.sh "$target/packages" ;;
        packages/installed) make test-vm THEME=packages ;;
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

# Every file counts for every part, except for the documents and tests that only some read.
inputs() { # of a check's part, as a digest
    local special=('*.md' docs cluster-tests/{benches,fuzz,simulation,src/chaos,tests} deploy/scripts/release-check.sh) read=()
    case $1 in
        check | test | packages) read=(.) ;;
        test-upgrade) read=(cluster-tests/tests/operations) ;;
        sim) read=(cluster-tests/simulation) ;;
        chaos) read=(cluster-tests/src/chaos) ;;
        test-kernel) read=(docs/guides cluster-tests/tests ':!cluster-tests/tests/vm') ;;
        test-vm) read=(cluster-tests/tests/vm/{main,"$2"}.rs) ;;
        fuzz) read=(cluster-tests/fuzz) ;;
    esac
    {
        declare -f run cargo_install
        git ls-files --stage . "${special[@]/#/:!}"
        [ ${#read[@]} = 0 ] || git ls-files --stage "${read[@]}"
    } | sha256sum | cut -c1-8
}

stem() { # of the files with the log and the outcome of a check's part
    echo "$results/$1.$2.$(inputs "$1" "$2")"
}

record() { # runs a check's part, and leaves its seconds and the commit in a file that is named for the outcome
    local file began=$SECONDS outcome=passed
    file=$(stem "$1" "$2")
    # Without a trap, the shell would go on after a program that handles the signal, and record a failure.
    trap 'exit 255' INT TERM
    run "$1" "$2" >"$file.log" 2>&1 || outcome=failed
    if [ "$(git rev-parse --short=8 HEAD)$(git status --porcelain)" != "$commit" ]; then
        echo "the clone is no longer as in $commit, so $1 $2 does not count" >&2
        exit 255
    fi
    # A failure stays on record even if the part passes later: it has found a fault.
    [ $outcome = passed ] || cat "$file.log" >>"$file.failures"
    echo "$((SECONDS - began)) $commit" >"$file.$outcome"
    echo "$1 $2: $outcome"
}

open_parts() { # of a check
    local part
    for part in $(parts "$1"); do
        [ -e "$(stem "$1" "$part").passed" ] || echo "$part"
    done
}

table() {
    local check part file passed failed total result row='%-14s %-10s %-12s %-14s %-9s %s\n'
    # shellcheck disable=SC2059 # one format for all rows
    printf "\n$row" CHECK RESULT PASSED "EVER FAILED" MINUTES "RAN ON"
    for check in "${all[@]}"; do
        passed=() failed=() total=$(parts "$check" | wc -l)
        for part in $(parts "$check"); do
            file=$(stem "$check" "$part")
            [ ! -e "$file.passed" ] || passed+=("$file.passed")
            [ ! -e "$file.failed" ] || failed+=("$file.failed")
        done
        result=open
        [ ${#failed[@]} = 0 ] || result=FAILED
        [ ${#passed[@]} != "$total" ] || result=passed
        # shellcheck disable=SC2059
        printf "$row" "$check" $result "${#passed[@]} of $total" ${#failed[@]} \
            "$(awk '{ seconds += $1 } END { printf "%.0f", seconds / 60 }' /dev/null "${passed[@]}")" \
            "$(awk '!seen[$2]++ { print $2 }' /dev/null "${passed[@]}" | xargs)"
    done
    echo "commit $commit; logs in $results"
}

export target commit results
export -f run cargo_install inputs stem record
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
