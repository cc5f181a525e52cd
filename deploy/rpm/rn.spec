# Packs the files of the Debian package. deploy/scripts/package.sh has put them in packaged_root, and fills in the words in capitals.

# The programs are stripped and the manual pages compressed already.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# What RHEL 9 reads, also in FIPS mode.
%global _binary_payload w2.xzdio
%global _binary_filedigest_algorithm 8

Name: rn
Version: @VERSION@
Release: 1
Summary: Run containers on a cluster, in the place of Docker Swarm
License: Apache-2.0
Group: System Environment/Daemons
Packager: @MAINTAINER@
# deploy/debian/control says what these are for. On RHEL, tini is in EPEL.
Requires: nftables >= 1.0.2, iproute, procps, ca-certificates
Requires(post): /usr/sbin/groupadd
Recommends: tini-static, git-core
Suggests: iptables

%description
@DESCRIPTION@

%install
cp -a %{packaged_root}/. %{buildroot}
cd %{buildroot}
# These distributions look in other directories than Debian.
mkdir -p usr/libexec
mv usr/lib/cni usr/libexec
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
# rpm cannot purge.
install -D %{repository}/deploy/debian/postrm usr/libexec/rn/postrm
install -D -m 0644 %{repository}/LICENSE usr/share/licenses/rn/LICENSE

# As deploy/debian/postinst does. The argument is the number of installed versions, this one included.
%post
getent group docker >/dev/null || groupadd --system docker
if [ "$1" = 1 ]; then systemctl --quiet enable rnd.service || true; fi
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || true
if [ "$1" = 1 ]; then
    systemctl start rnd.service || true
elif said=$(rnd --validate 2>&1); then
    systemctl try-restart rnd.service || true
else
    echo "rn: the daemon was not restarted: this version refuses its settings: $said" >&2
    echo "rn: correct them, then: systemctl restart rnd" >&2
fi

# An upgrade does not stop the daemon, and a removal does not stop containers.
%preun
[ "$1" = 0 ] || exit 0
systemctl --quiet disable rnd.service || true
if [ -d /run/systemd/system ]; then systemctl stop rnd.service || true; fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi

%files
%dir /etc/rn
%config(noreplace) /etc/rn/daemon.json
/usr/bin/*
/usr/lib/systemd/system/rnd.service
/usr/libexec/cni/rn-cni
/usr/libexec/rn
/usr/share/bash-completion/completions/rnctl
/usr/share/fish/vendor_completions.d/rnctl.fish
/usr/share/zsh/site-functions/_rnctl
%doc /usr/share/man/man*/*
%doc /usr/share/doc/rn
%license /usr/share/licenses/rn

%changelog
* @DAY@ @MAINTAINER@ - @VERSION@-1
- See CHANGELOG.md.
