#!/usr/bin/env bash
# Builds a Debian package, an RPM package or an archive, all with the same programs.
#
#   deploy/scripts/package.sh deb|rpm|archive DIR ROCKSDB     writes it to DIR. For ROCKSDB, see deploy/scripts/rocksdb.sh
#   deploy/scripts/package.sh programs DIR ROCKSDB            only builds them, in DIR/build/release
set -euo pipefail
what=$1
source=$(realpath "$(dirname "$0")/../..")
mkdir -p "$2/static" "$3"
dir=$(realpath "$2")
rocksdb=$(realpath "$3")
bin=$dir/build/release
programs=(rnd rnctl rn-shim rn-cni)
# That of RHEL 9 and Amazon Linux 2023. Ubuntu 22.04 has 2.35.
oldest_glibc=2.34
# That of Debian 12. In later ones, functions that every program calls have new versions.
newest_glibc_for_building=2.36
maintainer='The rn developers <developers@rn.invalid>'
umask 022
cd "$source"

is_newer() { # the first version than the second
    [ "$(printf '%s\n' "$1" "$2" | sort -V | tail -1)" != "$2" ]
}

# The linker takes the C++ library from this directory, where it finds only a static one.
make_static_library() {
    local original library=$dir/static/libstdc++.a addition=deploy/scripts/arc4random.c
    original=$(g++ -print-file-name=libstdc++.a)
    if [ "$library" -nt "$original" ] && [ "$library" -nt $addition ]; then return; fi
    cc -O2 -fPIC -Wall -Wextra -Werror -c $addition -o "$dir/static/arc4random.o"
    cp "$original" "$library.new"
    ar rs "$library.new" "$dir/static/arc4random.o"
    mv "$library.new" "$library"
}

# Ignores this machine's Cargo configuration, including its flags and its RocksDB.
build() {
    make_static_library
    export CARGO_TARGET_DIR=$dir/build CARGO_ENCODED_RUSTFLAGS=-Lnative=$dir/static
    unset RUSTC_WORKSPACE_WRAPPER
    # jemalloc works with pages up to the size that it was built for, by default this machine's. arm64 kernels have up to 64 KiB.
    [ "$(uname -m)" != aarch64 ] || export JEMALLOC_SYS_WITH_LG_PAGE=16
    deploy/scripts/rocksdb.sh "$rocksdb"
    if [ -e "$rocksdb/librocksdb.a" ]; then
        export ROCKSDB_LIB_DIR=$rocksdb ROCKSDB_INCLUDE_DIR=$rocksdb/include ROCKSDB_STATIC=1
    else
        export ROCKSDB_COMPILE=1
    fi
    cargo build --release "${programs[@]/#/--package=}"
}

# Linked dynamically: only the C library, and libseccomp because of its licence (LGPL) and security updates.
check_libraries() {
    local program library
    for program in "${programs[@]}"; do
        for library in $(readelf -d "$bin/$program" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p'); do
            case $library in
                libc.so.6 | libm.so.6 | libgcc_s.so.1 | libseccomp.so.2 | ld-linux*) ;;
                *)
                    echo "$program needs $library, which other machines may not have: see how deploy/scripts/package.sh links" >&2
                    exit 1
                    ;;
            esac
        done
    done
}

needed_glibc() {
    readelf -W --version-info "${programs[@]/#/$bin/}" | grep -o 'GLIBC_[0-9][0-9.]*' | sort -Vu | tail -1 | cut -d_ -f2
}

check_glibc() {
    is_newer "$glibc" $oldest_glibc || return 0
    echo "the programs need glibc $glibc, but have to start with $oldest_glibc. Do without these, as deploy/scripts/arc4random.c does:" >&2
    readelf -W --dyn-syms "${programs[@]/#/$bin/}" | grep -o "[^ ]*@GLIBC_$glibc" | sort -u >&2
    exit 1
}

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
    rm -rf "$tree"/deploy/{debian,rpm,vagrant}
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

# Fills the directory $root with the files that both packages have.
make_root() {
    rm -rf "$work"
    deploy/scripts/install.sh "$bin" "$root" /usr
    strip --remove-section=.comment "$root"/usr/bin/* "$root"/usr/lib/cni/*
    install -m 0644 deploy/debian/daemon.json "$root/etc/rn"
    # Laid out as in the repository, so that the pages' links work.
    mkdir -p "$root/usr/share/doc/rn"
    cp -r --no-preserve=mode ./*.md docs "$root/usr/share/doc/rn"
}

filled() { # a template
    sed -e "s/@VERSION@/$package_version/" -e "s/@MAINTAINER@/$maintainer/" -e "s/@DAY@/$(LC_ALL=C date -r CHANGELOG.md '+%a %b %d %Y')/" \
        -e '/^@DESCRIPTION@$/{r deploy/debian/description' -e 'd}' "$1"
}

announce() { # a package, and gives it a name without the version, for scripts
    ln -sf "$(basename "$1")" "$dir/rn.$what"
    rm -rf "$work"
    echo "$1 (glibc $glibc or newer)"
}

make_deb() {
    local arch file libraries control=$root/DEBIAN docs=$root/usr/share/doc/rn
    arch=$(dpkg --print-architecture)
    file=$dir/rn_$version-1_$arch.deb
    make_root
    install -m 0644 deploy/debian/copyright "$docs"
    printf 'rn (%s-1) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- %s  %s\n' "$package_version" \
        "$maintainer" "$(date -R -r CHANGELOG.md)" | gzip -9n >"$docs/changelog.Debian.gz"
    install -D -t "$control" deploy/debian/{postinst,prerm,postrm}
    echo /etc/rn/daemon.json >"$control/conffiles"
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$control/md5sums"
    # dpkg-shlibdeps only runs in something that looks like a source package.
    install -D /dev/null "$work/debian/control"
    libraries=$(cd "$work" && dpkg-shlibdeps -O "$root"/usr/bin/* "$root"/usr/lib/cni/* | sed -n 's/^shlibs:Depends=//p')
    filled deploy/debian/control | sed -e '/^#/d' -e '1,/^Description:/!s/^/ /' -e "s/@ARCH@/$arch/" -e "s/@LIBRARIES@/$libraries/" \
        -e "s/@SIZE@/$(du -sk "$root" | cut -f1)/" >"$control/control"
    dpkg-deb --root-owner-group -Zxz -z2 --build "$root" "$file" >/dev/null
    announce "$file"
}

make_rpm() {
    local file
    file=$dir/rn-$version-1.$(uname -m).rpm
    make_root
    filled deploy/rpm/rn.spec >"$work/rn.spec"
    rpmbuild --quiet -bb --define "_topdir $work" --define "packaged_root $root" --define "repository $source" "$work/rn.spec"
    mv "$work"/RPMS/*/*.rpm "$file"
    announce "$file"
}

own_glibc=$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)
if is_newer "$own_glibc" $newest_glibc_for_building; then
    echo "warning: what is built with glibc $own_glibc does not start on Debian 12, Ubuntu 22.04 or RHEL 9: for those, build on Debian 12" >&2
fi
build
[ "$what" != programs ] || exit 0
check_libraries
glibc=$(needed_glibc)
is_newer "$own_glibc" $newest_glibc_for_building || check_glibc
version=$("$bin/rnctl" --version | cut -d' ' -f2)
# With a tilde, dpkg and rpm sort 1.1.0-dev before 1.1.0.
package_version=${version/-/\~}
work=$dir/$what.work
root=$work/root
"make_$what"
