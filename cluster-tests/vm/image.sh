#!/usr/bin/env bash
# Creates what virtual machines boot: Debian's kernel, an initial RAM disk, and a disk with a minimal Debian. Its release
# must not be older than this machine's, so that programs built here run there. This takes about two minutes, and is
# repeated only if this directory or the release changes.
#
#   cluster-tests/vm/image.sh DIR [RELEASE]     RELEASE: a name such as trixie; by default this machine's
set -euo pipefail
here=$(realpath "$(dirname "$0")")
mkdir -p "$1"
dir=$(realpath "$1")
. /etc/os-release
suite=${2:-$VERSION_CODENAME}

packages=(
    systemd-sysv udev dbus sudo kmod procps iproute2 iputils-ping
    # needed by rn
    nftables libseccomp2 libstdc++6 ca-certificates tini passwd
    # Debian installs it with its kernel
    apparmor
    # needed to build the test image
    busybox-static
    # other firewalls, which some tests enable
    firewalld ufw
    # for the takeover; since Debian 13 the client is a package of its own, which the machines do not need
    docker.io
    # installs the other package
    rpm
)

version=$suite-$(cat "$here"/* /etc/os-release | sha256sum | cut -d' ' -f1)
[ "$(cat "$dir/version" 2>/dev/null)" = "$version" ] && exit 0
rm -f "$dir/version"
echo "making the test machines' disk in $dir: about two minutes, once"
work=$(mktemp -d --tmpdir="$dir")
trap 'rm -rf "$work"' EXIT

# bootstrap VARIANT DIR PACKAGE...
bootstrap() {
    mmdebstrap --quiet --variant="$1" --mode=root --format=directory \
        --aptopt='Acquire::Languages "none"' --dpkgopt=force-unsafe-io \
        --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --dpkgopt='path-exclude=/usr/share/doc/*' --include="${*:3}" \
        "$suite" "$2" \
        "deb http://deb.debian.org/debian $suite main" \
        "deb http://deb.debian.org/debian-security $suite-security main"
}

# The kernel for clouds has all network features but few drivers.
bootstrap extract "$work/kernel" linux-image-cloud-amd64
kernel=$(echo "$work"/kernel/boot/vmlinuz-*)
release=${kernel##*/vmlinuz-}

root=$work/root
bootstrap essential "$root" "${packages[@]}"

modules=$root/usr/lib/modules/$release
mkdir -p "$(dirname "$modules")" "$root/opt/rn"
mv "$(find "$work/kernel" -type d -path "*/modules/$release")" "$modules"
rm -rf "$modules"/kernel/drivers/{gpu,infiniband,iio,hid,usb,scsi,nvme,media} "$modules"/kernel/fs/{btrfs,xfs,ocfs2,gfs2,nfs,nfsd,ceph,cifs,smb,afs}
depmod -b "$root" "$release"
cp "$here/rn-agent.service" "$root/etc/systemd/system/"
# Units that a test machine does not need. They would double the boot time on an emulated processor.
systemctl --root="$root" --quiet mask getty.target console-getty.service systemd-logind.service systemd-user-sessions.service \
    systemd-update-utmp.service systemd-update-utmp-runlevel.service systemd-pstore.service systemd-firstboot.service \
    systemd-binfmt.service proc-sys-fs-binfmt_misc.automount systemd-random-seed.service systemd-sysusers.service \
    systemd-remount-fs.service systemd-modules-load.service systemd-udev-trigger.service kmod-static-nodes.service \
    dev-hugepages.mount dev-mqueue.mount sys-kernel-debug.mount sys-kernel-tracing.mount sys-kernel-config.mount \
    sys-fs-fuse-connections.mount modprobe@configfs.service modprobe@dm_mod.service modprobe@drm.service \
    modprobe@efi_pstore.service modprobe@fuse.service modprobe@loop.service fstrim.timer dpkg-db-backup.timer systemd-tmpfiles-clean.timer e2scrub_all.timer \
    e2scrub_reap.service apt-daily.timer apt-daily-upgrade.timer
# D-Bus is started on demand.
rm -f "$root/usr/lib/systemd/system/multi-user.target.wants/dbus.service"
systemctl --root="$root" --quiet disable firewalld ufw docker.service docker.socket containerd
systemctl --root="$root" --quiet enable rn-agent.service

initrd=$work/initrd
mkdir -p "$initrd"/{bin,dev,proc,root,lib/modules}
cp /bin/busybox "$initrd/bin/busybox"
for applet in sh cat cut echo insmod ip md5sum mount switch_root tr umount; do ln -s busybox "$initrd/bin/$applet"; done
install -m 0755 "$here/init" "$initrd/init"
for module in virtio_pci virtio_blk virtio_net; do modprobe -d "$root" -S "$release" --show-depends "$module"; done |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
    while read -r module; do
        # Since Debian 13 they are compressed.
        name=$(basename "$module" .xz)
        xz --decompress --force --stdout "$module" >"$initrd/lib/modules/$name"
        echo "$name" >>"$initrd/lib/modules/order"
    done
(cd "$initrd" && find . | cpio --quiet -o -H newc -R 0:0 >"$dir/initrd")

cp "$kernel" "$dir/vmlinuz"
rm -f "$dir/root.img"
# Space for images and containers. The file is sparse.
mkfs.ext4 -q -d "$root" -E lazy_itable_init=1,nodiscard -J size=16 -m 0 "$dir/root.img" 4G
echo "$version" >"$dir/version"
