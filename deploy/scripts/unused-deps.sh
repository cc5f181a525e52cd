#!/usr/bin/env bash
# Fails if a manifest names a dependency that nothing uses.
set -euo pipefail
cd "$(dirname "$0")/../.."

status=0
cargo-machete || status=1
# cargo-machete does not read the workspace's own table.
while read -r name; do
    grep -rqE --include=Cargo.toml --exclude-dir=target "^$name(\.| = \{ )workspace = true" . && continue
    echo "Cargo.toml: no crate uses $name; remove it from [workspace.dependencies]" >&2
    status=1
done < <(sed -n '/^\[workspace.dependencies]/,/^\[/s/^\([a-z0-9_-]*\) = .*/\1/p' Cargo.toml)
exit $status
