#!/usr/bin/env bash
# Unpacks Debian packages without installing them, so that programs for tests and benchmarks are not started as services
# of this machine.
#
#   deploy/scripts/unpack.sh DIR PACKAGE...
set -euo pipefail
dir=$1; shift
mkdir -p "$dir"
# Tests that run in parallel may need the same packages.
exec 9>"$dir/.lock"
flock 9
for package in "$@"; do
  [ -e "$dir/.$package" ] && continue
  archives=$(mktemp -d)
  (cd "$archives" && apt-get -qq -o APT::Sandbox::User=root download "$package" >/dev/null)
  dpkg -x "$archives"/*.deb "$dir"
  rm -rf "$archives"
  touch "$dir/.$package"
done
