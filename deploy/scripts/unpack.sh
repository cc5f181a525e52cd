#!/usr/bin/env bash
# Unpacks Debian packages without installing them, so that programs for tests and benchmarks are not started as services
# of this machine.
#
#   deploy/scripts/unpack.sh DIR PACKAGE...
#   SUITE=trixie deploy/scripts/unpack.sh …     from another release of Debian than this machine's
set -euo pipefail
mkdir -p "$1"
dir=$(realpath "$1"); shift
# Tests that run in parallel may need the same packages.
exec 9>"$dir/.lock"
flock 9

apt=(apt-get -qq -o APT::Sandbox::User=root)
if [ -n "${SUITE:-}" ]; then
  apt+=(-o "Dir::Etc::SourceList=$dir/.apt/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$dir/.apt/lists"
    -o "Dir::Cache=$dir/.apt" -o Dir::State::Status=/dev/null -o Acquire::Languages=none)
fi
for package in "$@"; do
  [ -e "$dir/.$package" ] && continue
  if [ -n "${SUITE:-}" ] && [ ! -d "$dir/.apt/lists" ]; then
    trap 'rm -rf "$dir/.apt"' EXIT
    mkdir -p "$dir/.apt/lists"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $SUITE main" >"$dir/.apt/sources.list"
    "${apt[@]}" update
  fi
  archives=$(mktemp -d)
  (cd "$archives" && "${apt[@]}" download "$package" >/dev/null)
  dpkg -x "$archives"/*.deb "$dir"
  rm -rf "$archives"
  touch "$dir/.$package"
done
