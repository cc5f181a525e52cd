#!/usr/bin/env bash
# Lets others' programs judge rnd. The suites: the integration tests of docker-py and of bollard; `tools`, which are Traefik, docker compose
# and Ansible; `differential`, which compares rnd's answers with dockerd's. Each suite has its own daemon in a network namespace without a
# way out. Images come from local registries, one of which replaces Docker Hub. Known failures are listed in cluster-tests/clients/SUITE.txt
# with their reasons. The run fails if another test fails, or if one of these passes.
#
#   deploy/scripts/test-clients.sh BIN_DIR [SUITE [ARGUMENT...]]     arguments: pytest's, names of bollard's test files or of the tools'
#                                                                    tests; for `differential` a pattern of cases, and --seed N
#   AT=dockerd deploy/scripts/test-clients.sh …                      the same against Debian 13's dockerd, to see what passes there
set -euo pipefail
# Our lints do not apply to the clients.
unset RUSTC_WORKSPACE_WRAPPER
bin=$(realpath "$1"); shift
root=$(realpath "$(dirname "$0")/../..")
suites=(docker-py bollard tools differential)
if [ $# -gt 0 ]; then suites=("$1"); shift; fi
cache=$(dirname "$bin")/clients
at=${AT:-rnd}
mkdir -p "$cache"

# Replaces all images that the tests use: busybox with some files that they expect.
image=$cache/image.tar
if [ ! "$image" -nt "${BASH_SOURCE[0]}" ]; then
    rootfs=$(mktemp -d)
    mkdir -p "$rootfs"/{bin,etc/config,tmp,var/opt,root,home,dev,proc,sys,run,www,usr/sbin}
    cp /bin/busybox "$rootfs/bin/busybox"
    for applet in $(/bin/busybox --list); do
        [ "$applet" = busybox ] || ln -s busybox "$rootfs/bin/$applet"
    done
    printf 'root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\npostgres:x:70:70::/:/bin/sh\ndefault:x:1000:1000::/home:/bin/sh\n' >"$rootfs/etc/passwd"
    printf 'root:x:0:\ndaemon:x:1:\nnogroup:x:65534:\n' >"$rootfs/etc/group"
    printf '\nconfig uhttpd main\n' >"$rootfs/etc/config/uhttpd"
    printf '#!/bin/sh\necho\necho "Hello from Docker!"\n' >"$rootfs/hello"
    printf '#!/bin/sh\nexec httpd "$@"\n' >"$rootfs/usr/sbin/run_uhttpd"
    chmod 755 "$rootfs/hello" "$rootfs/usr/sbin/run_uhttpd"
    chmod 1777 "$rootfs/tmp"
    tar -C "$rootfs" -cf "$image" .
    rm -rf "$rootfs"
fi

prepare_docker_py() {
    local version=6.1.3
    if [ ! -e "$cache/docker-$version/setup.py" ]; then
        (cd "$cache" && python3 -m pip download -q --no-deps --no-binary :all: "docker==$version")
        tar -C "$cache" -xf "$cache/docker-$version.tar.gz"
    fi
    if [ ! -x "$cache/venv/bin/pytest" ]; then
        python3 -m venv "$cache/venv"
        "$cache/venv/bin/pip" install -q "docker==$version" pytest==7.2.2 pytest-timeout==2.1.0 paramiko 'requests<2.32'
    fi
}

# The crate contains its tests: it is downloaded as a dependency, copied from Cargo's directory, and built.
prepare_bollard() {
    local version=0.21.1 dir=$cache/bollard
    if [ ! -e "$dir/$version/Cargo.toml" ]; then
        mkdir -p "$dir/fetch/src"
        touch "$dir/fetch/src/lib.rs"
        printf '[package]\nname = "fetch"\nedition = "2024"\n[dependencies]\nbollard = "=%s"\n[workspace]\n' "$version" >"$dir/fetch/Cargo.toml"
        cp -r "$(cargo metadata --format-version 1 --manifest-path "$dir/fetch/Cargo.toml" | python3 -c '
import json, os, sys
print(next(os.path.dirname(p["manifest_path"]) for p in json.load(sys.stdin)["packages"] if p["name"] == "bollard"))')" "$dir/$version"
        printf '\n[workspace]\n' >>"$dir/$version/Cargo.toml"
    fi
    CARGO_TARGET_DIR=$dir/target cargo test -q --manifest-path "$dir/$version/Cargo.toml" --features chrono,test_swarm --tests --no-run \
        --message-format json | python3 -c '
import json, sys
for line in sys.stdin:
    built = json.loads(line)
    if built.get("executable") and "test" in built["target"]["kind"]:
        print(built["target"]["name"], built["executable"])' >"$dir/programs"
}

prepare_tools() {
    "$root/cluster-tests/clients/tools/prepare.sh" "$cache/tools"
}

# Debian 13's runc needs a newer C library than Debian 12 has, so that is the machine's own.
prepare_dockerd() {
    SUITE=trixie "$root/deploy/scripts/unpack.sh" "$cache/trixie" docker.io containerd
}

prepare_differential() {
    prepare_dockerd
}

run_tools() {
    "$root/cluster-tests/clients/tools/run.sh" "$cache/tools" "$@" 2>"$cache/tools.log"
}

# dockerd gets a host like rnd's.
run_differential() {
    local other=unix://$work/dockerd/docker.sock pid host outcome=FAILED
    unshare --net --mount bash -ec 'own_network; start_dockerd "$@"' - "$work/dockerd" "$other" >"$cache/dockerd.log" 2>&1 &
    pid=$!
    until docker -H "$other" version >/dev/null 2>&1; do kill -0 $pid; done
    for host in "$other" "$DOCKER_HOST"; do docker -H "$host" import -c 'CMD ["sh"]' "$image" busybox >/dev/null; done
    python3 -B "$root/cluster-tests/clients/differential" "${other#unix://}" "${DOCKER_HOST#unix://}" "$@" >&2 && outcome=PASSED
    echo "$outcome answers_agree"
}

# Runs in the suite's namespace; prints PASSED or FAILED and the name of each test.
run_docker_py() {
    cd "$cache"/docker-*/
    # Tests of credential helpers and contexts do not use the daemon.
    [ $# -gt 0 ] || set -- tests/integration --ignore tests/integration/credentials --ignore tests/integration/context_api_test.py
    DOCKER_TEST_API_VERSION=1.41 "$cache/venv/bin/python" -m pytest -p no:cacheprovider --timeout=60 -q -rA "$@" >"$cache/docker-py.log" 2>&1 || true
    sed -nE 's,^(PASSED|FAILED|ERROR) tests/integration/([^ ]+).*,\1 \2,p' "$cache/docker-py.log"
}

# A copy of the machine's /etc that redirects Docker Hub to the local registry.
own_etc() {
    local names="docker.io index.docker.io registry-1.docker.io"
    echo "127.0.0.1 $names" >>/etc/hosts
    openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj "/CN=Hub" -keyout "$work/key.pem" -out "$work/cert.pem" \
        -addext basicConstraints=critical,CA:FALSE -addext "subjectAltName=DNS:${names// /,DNS:}" 2>/dev/null
    mkdir -p /etc/rn/certs.d/docker.io
    cp "$work/cert.pem" /etc/rn/certs.d/docker.io/hub.crt
    cat "$work/cert.pem" >>/etc/ssl/certs/ca-certificates.crt
}

# A registry with plain HTTP, and the same images under the name of Docker Hub.
serve_images() {
    local name
    for name in plain hub; do
        {
            printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: %s/registry}, delete: {enabled: true}}\nlog: {level: warn}\n' "$work"
            case $name in
                plain) printf 'http: {addr: "127.0.0.1:5000"}\n' ;;
                hub) printf 'http: {addr: "127.0.0.1:443", tls: {certificate: %s/cert.pem, key: %s/key.pem}}\n' "$work" "$work" ;;
            esac
        } >"$work/$name.yml"
        docker-registry serve "$work/$name.yml" >"$cache/registry-$name.log" 2>&1 &
    done
    until (exec 3<>/dev/tcp/127.0.0.1/5000 4<>/dev/tcp/127.0.0.1/443) 2>/dev/null; do kill -0 $!; done
    # The images must differ, as they do on Docker Hub. One has a file that the others lack.
    for name in busybox:latest alpine:latest alpine:3.10; do
        docker import -c 'CMD ["sh"]' -c "LABEL name=$name" "$image" "made/$name" >/dev/null
    done
    cp "$image" "$work/hello.tar"
    tar --append -f "$work/hello.tar" -C /etc passwd
    docker import -c 'CMD ["/hello"]' "$work/hello.tar" made/hello-world:latest >/dev/null
    local from
    while read -r from name; do
        docker tag "made/$from" "localhost:5000/$name"
        docker push -q "localhost:5000/$name" >/dev/null
        docker rmi "localhost:5000/$name" >/dev/null
    done <<'IMAGES'
hello-world:latest library/hello-world:latest
alpine:latest library/alpine:latest
alpine:3.10 library/alpine:3.10
busybox:latest library/busybox:latest
busybox:latest library/busybox:1
hello-world:latest hello-world:linux
alpine:latest alpine:latest
busybox:latest fussybeaver/uhttpd:latest
IMAGES
    docker images --format '{{.Repository}}:{{.Tag}}' | grep ^made/ | xargs docker rmi >/dev/null
    for name in busybox:latest busybox:1 alpine:latest alpine:3.10 hello-world:latest; do
        docker pull -q "$name" >/dev/null
    done
}

run_bollard() {
    local log=$cache/bollard.log
    : >"$log"
    # `swarm_test` creates a swarm itself, so it runs first. The others need an existing one.
    while read -r name program; do
        [ $# -eq 0 ] || [[ " $* " = *" $name "* ]] || continue
        [ "$name" = swarm_test ] || docker swarm init --advertise-addr 127.0.0.1 >/dev/null 2>&1 || true
        "$program" --list --format terse 2>/dev/null | sed -n 's/: test$//p' | while read -r test; do
            echo "--- $name::$test" >>"$log"
            said=$(timeout 60 "$program" --exact "$test" --nocapture </dev/null 2>&1) || true
            echo "$said" >>"$log"
            case $said in
                *" 0 passed; 0 failed; 1 ignored"* | *"Skipping: cannot reach Docker Hub"*) ;;
                *" 1 passed; "*) echo "PASSED $name::$test" ;;
                *)  echo "FAILED $name::$test"
                    docker ps -aq --filter is-task=false | xargs -r docker rm -f >/dev/null 2>&1 || true
                    docker service ls -q 2>/dev/null | xargs -r docker service rm >/dev/null 2>&1 || true ;;
            esac
        done
    done < <(sort -k1,1 "$cache/bollard/programs" | awk '$1 == "swarm_test" { print; next } { rest = rest $0 "\n" } END { printf "%s", rest }')
}

own_network() {
    ip link set lo up
    ip link add eth0 type veth peer name peer0
    ip addr add 192.0.2.1/24 dev eth0
    ip link set eth0 up
    ip link set peer0 up
}

# Arguments: its directory, its socket.
start_dockerd() {
    mkdir -p "$1"
    PATH=$cache/trixie/usr/sbin:$cache/trixie/usr/bin:$PATH exec dockerd --data-root "$1/data" --exec-root "$1/exec" --pidfile "$1/pid" -H "$2"
}

# Runs in a network and mount namespace: starts a daemon with the image, then the suite.
inside() {
    local suite=$1; shift
    work=$(mktemp -d)
    mkdir -p "$work"/{data,exec,home,run,etc,scratch}
    own_network
    # Changes of /etc only affect this suite. Some tests expect Docker's default socket, so /run is replaced too.
    mount -t overlay overlay -o "lowerdir=/etc,upperdir=$work/etc,workdir=$work/scratch" /etc
    own_etc
    mount --bind "$work/run" /run
    export DOCKER_HOST=unix:///run/docker.sock HOME=$work/home
    case $at in
        rnd) export READ_ONLY_SOCKET=$work/exec/rn-ro.sock
            "${RN_PROGRAMS:-$bin}/rnd" --data-root "$work/data" --exec-root "$work/exec" -H unix:///run/docker.sock >"$cache/rnd-$suite.log" 2>&1 & ;;
        dockerd) start_dockerd "$work" "$DOCKER_HOST" >"$cache/dockerd-$suite.log" 2>&1 & ;;
    esac
    daemon=$!
    trap clean_up EXIT
    until docker version >/dev/null 2>&1; do kill -0 "$daemon"; done
    [ "$suite" = differential ] || serve_images
    "run_${suite//-/_}" "$@" >"$cache/$suite.results"
}

clean_up() {
    docker ps -aq 2>/dev/null | xargs -r docker rm -f >/dev/null 2>&1 || true
    kill $(jobs -p) 2>/dev/null || true
    wait || true
    umount -l /run /etc || true
    findmnt -rno TARGET | grep "^$work/" | sort -r | xargs -r umount -l || true
    rm -rf --one-file-system "$work"
}

# Differences from the list of known failures.
compare() {
    python3 - "$cache/$1.results" "$root/cluster-tests/clients/$1.txt" <<'COMPARE'
import os, sys
outcome = {}
for line in open(sys.argv[1]):
    how, name = line.split()
    if outcome.get(name) in (None, "PASSED"):
        outcome[name] = how
lines = open(sys.argv[2]) if os.path.exists(sys.argv[2]) else []
listed = [line.split(maxsplit=1) for line in lines if line.strip() and not line.startswith("#")]
known = {name for name, _ in listed}
sometimes = {name for name, why in listed if why.startswith("sometimes: ")}
failed = {name for name, how in outcome.items() if how != "PASSED"}
new, mended = sorted(failed - known), sorted(name for name in known - sometimes if outcome.get(name) == "PASSED")
for name in new:
    print("fails, and is not known to:", name)
for name in mended:
    print("passes, and stands among those that fail:", name)
print(f"{sum(how == 'PASSED' for how in outcome.values())} pass, {len(failed)} fail, {len(failed & known)} of these for a known reason")
sys.exit(bool(new or mended or not outcome))
COMPARE
}

[ "$at" = rnd ] || prepare_dockerd
export root bin cache image at
export -f inside clean_up own_etc own_network start_dockerd serve_images run_docker_py run_bollard run_tools run_differential
code=0
for suite in "${suites[@]}"; do
    "prepare_${suite//-/_}"
    unshare --net --mount --propagation private bash -c 'set -euo pipefail; inside "$@"' inside "$suite" "$@"
    echo "$suite:"
    if [ "$at" = rnd ]; then
        compare "$suite" || code=1
    else
        cp "$cache/$suite.results" "$cache/$suite.$at"
        sort "$cache/$suite.$at" | grep -v ^PASSED || true
    fi
done
exit $code
