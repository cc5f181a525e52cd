#!/usr/bin/env bash
# Fetches the tools that run.sh uses, and makes an image with real servers. Each step is done once.
#
#   cluster-tests/clients/tools/prepare.sh DIR
set -euo pipefail
dir=$1
mkdir -p "$dir"

if [ ! -x "$dir/conda/bin/traefik" ]; then
    command -v micromamba >/dev/null || { echo "Traefik and Docker's newest clients come from conda-forge: install micromamba" >&2; exit 1; }
    micromamba create -y -q -p "$dir/conda" -c conda-forge traefik docker-cli docker-compose >/dev/null
fi

if [ ! -x "$dir/venv/bin/ansible-playbook" ]; then
    python3 -m venv "$dir/venv"
    "$dir/venv/bin/pip" install -q --no-compile ansible docker jsondiff
fi

if [ ! -e "$dir/debian.tar" ]; then
    "$(dirname "$0")/../../../deploy/scripts/deps.sh" mmdebstrap
    # shellcheck source=/dev/null
    release=$(. /etc/os-release && echo "$VERSION_CODENAME")
    rootfs=$dir/rootfs
    rm -rf "$rootfs"
    mmdebstrap --quiet --variant=extract --format=directory --include=base-files,dash,coreutils,libc-bin,postgresql,nginx \
        "$release" "$rootfs" "deb http://deb.debian.org/debian $release main"
    printf 'root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/data:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n' >"$rootfs/etc/passwd"
    printf 'root:x:0:\npostgres:x:999:\nnogroup:x:65534:\n' >"$rootfs/etc/group"
    # A new volume takes the owner of the directory that it covers.
    install -d -o 999 -g 999 -m 700 "$rootfs/data" "$rootfs/run/postgresql" "$rootfs/var/run/postgresql"
    ln -sfn "$(basename "$rootfs"/usr/lib/postgresql/*)" "$rootfs/usr/lib/postgresql/current"
    cp "$dir/conda/bin/traefik" "$rootfs/usr/bin/"
    tar -C "$rootfs" --exclude=./usr/share/{doc,man,locale,perl} --exclude='libLLVM*' --exclude='libz3*' -cf "$dir/debian.tmp" .
    mv "$dir/debian.tmp" "$dir/debian.tar"
    rm -rf "$rootfs"
fi
