#!/usr/bin/env bash
# Installs missing packages for building, testing and running rn. Needs Debian 12 or newer.
#
#   deploy/scripts/deps.sh [--tests] [PACKAGE...]     --tests: also what all tests and benchmarks need; PACKAGE: what only some targets need
set -euo pipefail

packages=(
    # to build: C and C++ for RocksDB and ring (ccache compiles them once for all profiles), libclang for bindgen, clang
    # for the eBPF programs, libseccomp for the container runtime
    build-essential ccache clang libclang-dev libseccomp-dev pkg-config curl ca-certificates git
    # to run: nft for firewall rules; ip is used by tests
    nftables iproute2 procps util-linux
    # for --init: tini-static
    tini
)
if [ "${1-}" = --tests ]; then
    shift
    # Some of these have services, which run from the machine's next boot on.
    packages+=(
        busybox-static socat iperf3 wrk bind9-dnsutils dnsmasq-base unbound iputils-ping arping ndisc6 conntrack ethtool
        docker-registry apache2-utils libpcap0.8 libfaketime zsh fish tar libarchive-tools python3 docker-compose prometheus
        podman containernetworking-plugins runc git xz-utils bzip2 fuse3 wireguard-go wireguard-tools strace
    )
    # Docker's client. In Debian 12 it is in the package of the daemon.
    command -v docker >/dev/null || packages+=(docker-cli)
fi

# Whether apt can install a package; Debian 12 knows the names of some that only Debian 13 has. Not by `grep -q`, which ends before apt-cache
# has written everything: with pipefail that would count as a failure.
is_available() {
    [[ $(LC_ALL=C apt-cache policy "$1") == *"Candidate: "[0-9]* ]]
}

missing=()
packages+=("$@")
for package in "${packages[@]}"; do
    dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q '^install ok installed$' || missing+=("$package")
done
if [ ${#missing[@]} -gt 0 ]; then
    echo "installing: ${missing[*]}"
    if [ "$(id -u)" != 0 ]; then
        echo "not root: run 'sudo make deps' first" >&2
        exit 1
    fi
    export DEBIAN_FRONTEND=noninteractive
    # Prevent packages from starting their services here.
    policy=/usr/sbin/policy-rc.d
    if [ ! -e "$policy" ]; then
        printf '#!/bin/sh\nexit 101\n' >"$policy"
        chmod +x "$policy"
        trap 'rm -f "$policy"' EXIT
    fi
    apt-get update -qq
    is_available docker-cli || missing=("${missing[@]/%docker-cli/docker.io}")
    apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
fi

if ! command -v cargo >/dev/null; then
    echo "installing Rust by rustup"
    if is_available rustup; then
        apt-get install -y -qq --no-install-recommends rustup >/dev/null
        rustup default stable
    else
        curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal -c clippy -c rustfmt
    fi
fi
need=1.100
have=$(cargo --version | cut -d' ' -f2)
if [ "$(printf '%s\n%s\n' "$need" "$have" | sort -V | head -1)" != "$need" ]; then
    echo "Rust $need or newer is needed, this is $have: rustup update stable" >&2
    exit 1
fi
