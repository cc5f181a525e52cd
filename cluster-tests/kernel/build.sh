#!/usr/bin/env bash
# Builds Debian's kernel as a program (user-mode Linux), with all features that rn can use: ESP, WireGuard, ipvlan,
# 802.1q, SCTP, IPVS, netem. Debian's own package of user-mode Linux lacks NAT by nftables. This takes
# 20 minutes on two slow CPUs, and is repeated only if this directory or Debian's kernel changes.
#
#   cluster-tests/kernel/build.sh DIR     creates DIR/linux
set -euo pipefail
here=$(realpath "$(dirname "$0")")
mkdir -p "$1"
dir=$(realpath "$1")

source=$(apt-cache depends linux-source | awk '/Depends: linux-source/ { print $2; exit }')
version=$({ cat "$here"/{config,build.sh}; apt-cache policy "$source" | grep Candidate; } | sha256sum | cut -d' ' -f1)
[ "$(cat "$dir/version" 2>/dev/null)" = "$version" ] && exit 0
echo "building $source as a program in $dir: up to 20 minutes, once"
work=$(mktemp -d --tmpdir="$dir")
trap 'rm -rf "$work"' EXIT

"$here/../../deploy/scripts/unpack.sh" "$work" "$source"
tar -C "$work" -xf "$work/usr/src/$source.tar.xz"
cd "$work/$source"
{
    make ARCH=um x86_64_defconfig
    scripts/kconfig/merge_config.sh -m .config "$here/config"
    make ARCH=um olddefconfig
    make ARCH=um -j"$(nproc)" linux
} >"$dir/log" 2>&1 || { tail -20 "$dir/log" >&2; exit 1; }
grep '=y$' "$here/config" | while read -r option; do
    grep -q "^$option" .config || { echo "this kernel has no ${option%=y}" >&2; exit 1; }
done
strip -o "$dir/linux" linux
echo "$version" >"$dir/version"
