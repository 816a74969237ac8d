# packaging/build stages the files, and defines khactl_version and khactl_root. The scriptlets behave like those of the Debian package.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _buildhost localhost
%global _binary_filedigest_algorithm 8
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1

Name: khactl
Version: %{khactl_version}
Release: 1
Summary: Highly available Kubernetes control plane on bare Linux hosts
License: Apache-2.0
Requires: diffutils, nftables, shadow-utils, systemd
Recommends: chrony, iptables-nft, kmod
Recommends: (policycoreutils-python-utils if selinux-policy)

%description
khactl turns three, five or seven hosts into a Kubernetes control plane. It
supervises etcd, API servers, controller managers and schedulers behind a
virtual IP address (VIP) that one host holds at a time.

%install
mkdir -p "%{buildroot}"
cd "%{buildroot}"
cp -a "%{khactl_root}/usr" .
cp -a "%{khactl_root}/lib/systemd" usr/lib/
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
# SELinux labels the files in libexec as binaries, but not those in lib.
mkdir usr/libexec
mv usr/lib/khactl usr/libexec/
sed -i 's|/usr/lib/khactl/|/usr/libexec/khactl/|' usr/lib/systemd/system/*.service
install -m 0755 "%{_sourcedir}/packaging/label-bundles" usr/libexec/khactl/
install -D -m 0644 -t usr/share/licenses/khactl "%{_sourcedir}/LICENSE"

%files
/usr/bin/*
/usr/lib/firewalld/services/*
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/*
/usr/lib/tmpfiles.d/*
/usr/libexec/khactl
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/khactl
%doc /usr/share/man/man*/*
%license /usr/share/licenses/khactl

%pre
# The tarball's units would override those of the package.
if [ -e /usr/local/bin/khad ] && [ -e /etc/systemd/system/khad.service ]; then
  echo "khactl: already installed from the tarball (/usr/local/bin/khad): run its ./install.sh --remove, then install this package;" \
    "components keep running" >&2
  exit 1
fi
%include %{_sourcedir}/ansible/roles/khactl/files/refuse-old-agent

%post
systemd-sysusers khactl.conf
systemd-tmpfiles --create khactl.conf
/usr/libexec/khactl/label-bundles || echo "khactl: cannot label the bundle directories for SELinux" >&2
[ "$1" != 1 ] || systemctl --quiet enable khactl-shutdown.service khad.service khanode.service
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
# An upgrade does not start an agent that an administrator has stopped.
systemctl try-restart khad.service khanode.service
[ "$1" != 1 ] || systemctl start khactl-shutdown.service khad.service khanode.service
# khad replaces a khavip of another version. It cannot recognize another build of its own version, which therefore gets SIGTERM.
if systemctl --quiet is-active khad.service; then
  for exe in /proc/[0-9]*/exe; do
    case "$(readlink "$exe" 2>/dev/null)" in
      "/usr/bin/khavip"*" (deleted)" | "/usr/local/bin/khavip (deleted)")
        [ "$("$exe" --version)" = "$(/usr/bin/khavip --version)" ] || continue
        cmp -s "$exe" /usr/bin/khavip || kill -TERM "$(echo "$exe" | tr -cd 0-9)" ;;
    esac
  done
fi
exit 0

%preun
[ "$1" = 0 ] || exit 0
systemctl --quiet disable khactl-shutdown.service khad.service khanode.service
[ ! -d /run/systemd/system ] || systemctl stop khad.service khanode.service
if [ -e /etc/khactl/node ]; then
  echo "khactl: this host remains a node; its kubelet, containerd and Pods keep running without supervision until it reboots." >&2
fi
if [ -e /var/lib/khactl/state/member.json ]; then
  echo "khactl: this host remains a cluster member; its components and khavip keep running without supervision." >&2
  echo "khactl: reinstall the package to supervise them. To stop them, run 'khactl reset' before removing the package." >&2
fi
/usr/libexec/khactl/keep-firewalld-services || true

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
