#!/usr/bin/env bash
# Installs Debian packages into an overlay over this machine's files. Tests run programs in it that change /etc; the machine itself stays
# unchanged.
#
#   deploy/scripts/install-apart.sh DIR PACKAGE...     DIR/layer holds them afterwards
set -euo pipefail
dir=$1; shift
mark="$dir/.$(echo "$*" | tr ' ' '+')"
mkdir -p "$dir/layer" "$dir/work" "$dir/root"
# Tests that run in parallel may need the same packages.
exec 9>"$dir/.lock"
flock 9
[ -e "$mark" ] && exit
export DEBIAN_FRONTEND=noninteractive
mount -t overlay overlay -o "lowerdir=/,upperdir=$dir/layer,workdir=$dir/work" "$dir/root"
trap 'umount -R -l "$dir/root"' EXIT
mount -t proc proc "$dir/root/proc"
# A separate /dev. The machine's must never be mounted below a directory that somebody may delete.
for device in "null 1 3" "zero 1 5" "full 1 7" "random 1 8" "urandom 1 9" "tty 5 0"; do
    read -r name major minor <<<"$device"
    rm -f "$dir/root/dev/$name"
    mknod -m 0666 "$dir/root/dev/$name" c "$major" "$minor"
done
ln -sfn /proc/self/fd "$dir/root/dev/fd"
# It may be a separate mount, which an overlay does not include.
cat /etc/resolv.conf >"$dir/resolv.conf"
rm -f "$dir/root/etc/resolv.conf"
mv "$dir/resolv.conf" "$dir/root/etc/resolv.conf"
printf '#!/bin/sh\nexit 101\n' >"$dir/root/usr/sbin/policy-rc.d"
chmod +x "$dir/root/usr/sbin/policy-rc.d"
chroot "$dir/root" apt-get install -y -qq --no-install-recommends -o APT::Sandbox::User=root "$@" >"$dir/log" 2>&1 || {
    tail -5 "$dir/log" >&2
    exit 1
}
touch "$mark"
