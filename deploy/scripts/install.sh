#!/usr/bin/env bash
# Installs the programs with the systemd unit, manual pages and shell completions.
#
#   deploy/scripts/install.sh [BIN_DIR [DESTDIR [PREFIX]]]     default for BIN_DIR: the archive that contains this script
set -euo pipefail
here=$(dirname "$(realpath "$0")")
bin=${1-$here/../../bin} destination=${2-} prefix=${3-/usr/local}

# The programs write their own manual pages. If the C library does not fit, this fails before anything is installed.
if ! said=$("$bin/rnctl" --version 2>&1); then
    echo "the programs in $bin do not run on this machine: $said" >&2
    exit 1
fi

# Below /usr, use the directories for packages; otherwise those for the administrator.
units=/etc/systemd/system plugins=/opt/cni/bin zsh=$prefix/share/zsh/site-functions
if [ "$prefix" = /usr ]; then
    units=/usr/lib/systemd/system plugins=/usr/lib/cni zsh=/usr/share/zsh/vendor-completions
fi
share=$destination$prefix/share

install -d "$destination$prefix/bin" "$destination$units" "$destination/etc/rn" "$destination$plugins"
install -m 0755 "$bin"/{rnd,rn-shim,rnctl} "$destination$prefix/bin"
# The default directory for CNI plugins.
install -m 0755 "$bin/rn-cni" "$destination$plugins"
sed "s|@PREFIX@|$prefix|g" "$here/../systemd/rnd.service" >"$destination$units/rnd.service"

install -d "$share"/man/man{1,8} "$share/bash-completion/completions" "$share/fish/vendor_completions.d" "$destination$zsh"
# Remove pages of commands that no longer exist.
rm -f "$share"/man/man1/rnctl*.1.gz
"$bin/rnctl" man "$share/man/man1"
"$bin/rnd" --man "$share/man/man8"
gzip -9nf "$share"/man/man1/rnctl*.1 "$share/man/man8/rnd.8"
"$bin/rnctl" completion bash >"$share/bash-completion/completions/rnctl"
"$bin/rnctl" completion fish >"$share/fish/vendor_completions.d/rnctl.fish"
"$bin/rnctl" completion zsh >"$destination$zsh/_rnctl"
