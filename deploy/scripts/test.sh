#!/usr/bin/env bash
# Runs all tests in two halves in parallel, since cluster tests often wait. The output of the second half is printed after the first.
set -uo pipefail

tests() {
    cargo test --workspace --no-fail-fast "$@" -- --test-threads=2
}

printed=$(mktemp)
trap 'rm -f "$printed"' EXIT
tests --test '[l-z]*' >"$printed" 2>&1 &
tests --lib --bins --test '[!l-z]*'
first=$?
tests --doc
examples=$?
wait $!
second=$?
cat "$printed"
exit $((first | examples | second))
