#!/usr/bin/env bash
# Builds RocksDB as a static library, from the sources in the crate librocksdb-sys. That crate would compile its 340 files one by one,
# which takes an hour of CPU time, mostly for the same headers. Here, several files share a compilation, which takes about 7 minutes.
#
#   deploy/scripts/rocksdb.sh DIR               leaves librocksdb.a and include/ in DIR
#   deploy/scripts/rocksdb.sh DIR --for-cargo   also writes .cargo/config.toml, so that Cargo links this library in all builds of this clone
#   deploy/scripts/rocksdb.sh DIR --for-tests   the same, but takes conda-forge's shared library if micromamba is installed.
#                                               Programs that link it run only on this machine. Debian's RocksDB is too old for the crate.
#
# With either flag, nothing is done if ROCKSDB_LIB_DIR is set, or if this clone has another .cargo/config.toml.
set -euo pipefail
config=$(realpath "$(dirname "$0")/../..")/.cargo/config.toml
marker="# Written by deploy/scripts/rocksdb.sh."
# For other processors, the crate knows the flags.
[ "$(uname -m)" = x86_64 ] || exit 0
if [ -n "${2-}" ]; then
    [ -z "${ROCKSDB_LIB_DIR-}" ] || exit 0
    if [ -e "$config" ] && ! grep -qF "$marker" "$config"; then exit 0; fi
fi
mkdir -p "$1"
dir=$(realpath "$1")
cd "$(dirname "$0")/../.."

sources() { # of a crate
    cargo metadata --quiet --format-version 1 --locked --filter-platform x86_64-unknown-linux-gnu | grep -o "\"[^\"]*/$1-[0-9][^/\"]*/Cargo.toml\"" | sed -n 1p | xargs dirname
}
configure() { # writes its input as Cargo's configuration
    mkdir -p "$(dirname "$config")"
    { echo "$marker Without it, the crate librocksdb-sys compiles RocksDB." && cat; } >"$config.$$"
    # Another make may be starting Cargo.
    mv "$config.$$" "$config"
}
crate=$(sources librocksdb-sys)

# The crate's version ends in that of its RocksDB.
version=${crate##*+}
package=/var/cache/rn/rocksdb-$version
# Flags from the environment would replace those that say where the library is.
if [ "${2-}" = --for-tests ] && [ -z "${RUSTFLAGS+set}" ] && { [ -e "$package/lib/librocksdb.so" ] ||
    micromamba create -y -q -p "$package" -c conda-forge "rocksdb=$version=*default*" >/dev/null 2>&1; }; then
    configure <<CONFIG
[build]
rustflags = ["-C", "link-arg=-Wl,-rpath,$package/lib", "-C", "link-arg=-Wl,-rpath-link,$package/lib"]
[env]
ROCKSDB_LIB_DIR = "$package/lib"
ROCKSDB_INCLUDE_DIR = "$package/include"
CONFIG
    exit
fi

if [ "$(cat "$dir/built" 2>/dev/null)" != "$crate" ]; then
    echo "building RocksDB, once: five to ten minutes on two cores"
    rm -rf "$dir/build"
    mkdir -p "$dir/build"
    tr -s ' ' '\n' <"$crate/rocksdb_lib_sources.txt" | grep '\.cc' |
        sed 's|^|rocksdb/|; s|^rocksdb/util/build_version.cc$|build_version.cc|; s|.*|#include "&"|' |
        split -l 16 --additional-suffix=.cc - "$dir/build/"
    # The managers wait for the disk rather than for this code, and -O2 takes nearly twice as long to compile.
    flags=(-Os -fPIC -ffunction-sections -fdata-sections -std=c++20 -w -include cstdint
        -I . -I rocksdb -I rocksdb/include -I "$(sources lz4-sys)/liblz4/lib"
        -DLZ4 -DNDEBUG -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION
        -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)
    # Each compilation needs up to a gigabyte of memory.
    (cd "$crate" && printf '%s\n' "$dir"/build/*.cc | xargs -P "$(nproc)" -I{} c++ "${flags[@]}" -c {} -o {}.o)
    rm -f "$dir/librocksdb.a"
    ar crs "$dir/librocksdb.a" "$dir"/build/*.o
    rm -r "$dir/build"
    ln -sfn "$crate/rocksdb/include" "$dir/include"
    echo "$crate" >"$dir/built"
fi
if [ -n "${2-}" ]; then
    configure <<CONFIG
[env]
ROCKSDB_LIB_DIR = "$dir"
ROCKSDB_INCLUDE_DIR = "$dir/include"
ROCKSDB_STATIC = "1"
CONFIG
fi
