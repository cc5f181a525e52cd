#!/usr/bin/env bash
# Builds the released commits that cluster-tests/data/releases lists, each once.
#
#   deploy/scripts/releases.sh DIR                    leaves rnd, rn-shim and rnctl in DIR/COMMIT
#   deploy/scripts/releases.sh DIR --last-optimised   only the last release, optimised like the benchmarks
set -euo pipefail
mkdir -p "$1"
dir=$(realpath "$1")
cd "$(dirname "$0")/../.."
programs=(rnd rn-shim rnctl)
releases=$(cat cluster-tests/data/releases) profile=dev output=debug
[ "${2-}" != --last-optimised ] || releases=$(tail -1 <<<"$releases") profile=bench output=release
# The releases' own profiles optimise more than the upgrade tests need, which takes long.
fast=(debug=false debug-assertions=false opt-level=0 'package."*".opt-level=1')
# Today's lints do not apply to released code.
unset RUSTC_WORKSPACE_WRAPPER

rocksdb() { # the version in a lock file
    grep -A1 '^name = "librocksdb-sys"' "$1"
}

while read -r commit _; do
    [ ! -d "$dir/$commit" ] || continue
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "commit $commit is not in this clone: git fetch --unshallow" >&2
        exit 1
    fi
    echo "building $commit, once"
    source=$dir/build/$commit
    mkdir -p "$source/programs"
    # With the commit's time, Cargo would take the files as unchanged since the build of the previous release.
    git archive "$commit" | tar -x --touch -C "$source"
    # Started in this clone, Cargo links the RocksDB of deploy/scripts/rocksdb.sh instead of compiling it again.
    from=$source
    [ "$(rocksdb Cargo.lock)" != "$(rocksdb "$source/Cargo.lock")" ] || from=$PWD
    (cd "$from" && cargo build --locked --workspace --profile $profile "${fast[@]/#/--config=profile.dev.}" "${programs[@]/#/--bin=}" \
        --manifest-path "$source/Cargo.toml" --target-dir "$dir/build/target" </dev/null)
    cp "${programs[@]/#/$dir/build/target/$output/}" "$source/programs"
    mv "$source/programs" "$dir/$commit"
done <<<"$releases"
rm -rf "$dir/build"
