#!/usr/bin/env bash
# Builds an archive for any distribution, or a Debian package, with the same programs.
#
#   deploy/scripts/package.sh archive|deb DIR ROCKSDB     writes it to DIR. For ROCKSDB, see deploy/scripts/rocksdb.sh
#   deploy/scripts/package.sh programs DIR ROCKSDB        only builds them, in DIR/build/release
set -euo pipefail
what=$1
source=$(realpath "$(dirname "$0")/../..")
mkdir -p "$2/static" "$3"
dir=$(realpath "$2")
rocksdb=$(realpath "$3")
bin=$dir/build/release
programs=(rnd rnctl rn-shim rn-cni)

# Ignores this machine's Cargo configuration, including its flags and its RocksDB. The C++ library is linked statically, because the linker
# finds only the static one in its directory.
ln -sf "$(g++ -print-file-name=libstdc++.a)" "$dir/static/libstdc++.a"
export CARGO_TARGET_DIR=$dir/build CARGO_ENCODED_RUSTFLAGS=-Lnative=$dir/static
unset RUSTC_WORKSPACE_WRAPPER
# jemalloc works with pages up to the size that it was built for, by default this machine's. arm64 kernels have up to 64 KiB.
[ "$(uname -m)" != aarch64 ] || export JEMALLOC_SYS_WITH_LG_PAGE=16
cd "$source"
deploy/scripts/rocksdb.sh "$rocksdb"
if [ -e "$rocksdb/librocksdb.a" ]; then
    export ROCKSDB_LIB_DIR=$rocksdb ROCKSDB_INCLUDE_DIR=$rocksdb/include ROCKSDB_STATIC=1
else
    export ROCKSDB_COMPILE=1
fi
cargo build --release "${programs[@]/#/--package=}"
[ "$what" != programs ] || exit 0

# Linked dynamically: only the C library, and libseccomp because of its licence (LGPL) and security updates.
for program in "${programs[@]}"; do
    readelf -d "$bin/$program" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' | while read -r library; do
        case $library in
            libc.so.6 | libm.so.6 | libgcc_s.so.1 | libseccomp.so.2 | ld-linux*) ;;
            *)
                echo "$program needs $library, which other machines may not have: see how deploy/scripts/package.sh links" >&2
                exit 1
                ;;
        esac
    done
done
glibc=$(for program in "${programs[@]}"; do readelf -W --version-info "$bin/$program"; done |
    grep -o 'GLIBC_[0-9.]*' | sort -Vu | tail -1 | cut -d_ -f2)
version=$("$bin/rnctl" --version | cut -d' ' -f2)

make_archive() {
    local name tree
    name=rn-$version-linux-$(uname -m)
    tree=$dir/$name
    rm -rf "$tree"
    mkdir -p "$tree"/{bin,scripts}
    install --strip "${programs[@]/#/$bin/}" "$tree/bin"
    ln -s ../deploy/scripts/install.sh "$tree/scripts"
    cp -r LICENSE ./*.md docs deploy "$tree"
    # These only work in a clone of the repository.
    rm -rf "$tree"/deploy/{debian,vagrant}
    find "$tree/deploy/scripts" -type f ! -name install.sh -delete
    cat >"$tree/INSTALL" <<INSTALL
rn $version for Linux on $(uname -m)

  scripts/install.sh            as root: programs, manual and completions below /usr/local, the plugin for other container
                                runtimes in /opt/cni/bin, the systemd unit
  systemctl daemon-reload
  systemctl enable rnd
  systemctl restart rnd         starts the daemon, or after an upgrade replaces the old one while containers go on

Needed: glibc $glibc or newer, and what docs/install.md lists under "What a machine needs".

  bin       the programs        docs      the manual; README.md lists its pages
  deploy    systemd, a first try in containers, Prometheus and Grafana
INSTALL
    tar -C "$dir" --owner=0 --group=0 --sort=name -czf "$tree.tar.gz" "$name"
    rm -rf "$tree"
    echo "$tree.tar.gz (glibc $glibc or newer)"
}

make_deb() {
    if ! cargo deb --version >/dev/null 2>&1; then
        echo "installing cargo-deb, once"
        env -u CARGO_TARGET_DIR -u CARGO_ENCODED_RUSTFLAGS cargo install --quiet --locked --version '^3.3' cargo-deb
    fi
    # The files apart from the programs, in the directories where the package installs them. rnd/Cargo.toml lists them.
    rm -rf "$bin/package"
    deploy/scripts/install.sh "$bin" "$bin/package" /usr
    local file
    file=$dir/rn_$version-1_$(dpkg --print-architecture).deb
    # With a tilde, dpkg sorts 1.1.0-dev before 1.1.0.
    cargo deb --quiet --no-build --package rnd --deb-version "${version/-/\~}-1" --output "$file"
    # A name without the version, for scripts.
    ln -sf "$(basename "$file")" "$dir/rn.deb"
    echo "$file (glibc $glibc or newer)"
}

"make_$what"
