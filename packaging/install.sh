#!/bin/sh
# Installs khactl from its tarball on a system without dpkg or rpm, as root: programs, units, users, completions, man
# pages. Run again it upgrades: the agents are restarted and khavip hands the VIP over; the other components are left as they are.
#
#   ./install.sh             into /usr/local, units into /etc/systemd/system
#   ./install.sh --remove    takes the same files away; data and what runs stay
set -eu
cd "$(dirname "$0")"

PREFIX=/usr/local
UNITS=/etc/systemd/system

[ "$(id -u)" = 0 ] || { echo "install: must be run as root" >&2; exit 1; }
systemd=false
[ -d /run/systemd/system ] && systemd=true
agents="khad khanode"

# Every file with its place, one pair a line. Where SELinux watches, systemd starts programs from bin and not from lib.
files() {
  for binary in usr/bin/*; do
    echo "$binary $PREFIX/bin/${binary##*/}"
  done
  for unit in lib/systemd/system/*.service lib/systemd/system/*.slice; do
    echo "$unit $UNITS/${unit#lib/systemd/system/}"
  done
  printf '%s %s\n' usr/lib/khactl/stop-host "$PREFIX/bin/khactl-stop-host" \
    usr/share/bash-completion/completions/khactl "$PREFIX/share/bash-completion/completions/khactl" \
    usr/share/zsh/vendor-completions/_khactl "$PREFIX/share/zsh/site-functions/_khactl" \
    usr/share/fish/vendor_completions.d/khactl.fish "$PREFIX/share/fish/vendor_completions.d/khactl.fish"
  for page in usr/share/man/man*/*; do
    echo "$page $PREFIX/share/${page#usr/share/}"
  done
}

# Versions 0.4.0 and 0.5.0 raised the CPU weights of these slices.
remove_former_weights() {
  rm -f "$UNITS/system.slice.d/50-khactl.conf" "$UNITS/user.slice.d/50-khactl.conf"
  rmdir "$UNITS/system.slice.d" "$UNITS/user.slice.d" 2>/dev/null || true
}

if [ "${1:-}" = --remove ]; then
  remove_former_weights
  if $systemd; then
    systemctl disable khactl-shutdown.service || true
    for agent in $agents; do systemctl disable --now "$agent.service" || true; done
  fi
  files | while read -r _ to; do rm -f "$to"; done
  if $systemd; then systemctl daemon-reload; fi
  echo "install: removed; components and Pods keep running, and /etc/khactl, /var/lib/khactl, /var/lib/khactl-node and /var/log/khactl are kept"
  exit
fi

# These units win over the package's, and dpkg would go on telling and upgrading what does not run.
if dpkg-query --search /usr/bin/khad >/dev/null 2>&1; then
  echo "install: khactl is already installed from the Debian package (/usr/bin/khad): run \`dpkg --remove khactl\`, then" \
    "run ./install.sh again; components keep running" >&2
  exit 1
fi

if [ -e /usr/libexec/khactl/stop-host ]; then
  echo "install: khactl is already installed from the RPM (/usr/bin/khad): run \`rpm --erase khactl\`, then" \
    "run ./install.sh again; components keep running" >&2
  exit 1
fi

./refuse-old-agent

# Before anything is replaced: a system may lack what they are linked with.
usr/bin/khad --version >/dev/null && usr/bin/khavip --version >/dev/null ||
  { echo "install: the binaries do not run on this system: they need glibc 2.34 or newer; nothing was changed" >&2; exit 1; }

files | while read -r from to; do
  mkdir -p "$(dirname "$to")"
  # Beside and over it: a program that runs keeps its own. It becomes root's, whoever unpacked the tarball.
  cp --remove-destination --preserve=mode,timestamps "$from" "$to.new"
  case "$to" in
    *.service | */khactl-stop-host)
      sed -i "s|/usr/bin/kha|$PREFIX/bin/kha|g; s|/usr/lib/khactl/stop-host|$PREFIX/bin/khactl-stop-host|g" "$to.new" ;;
  esac
  mv "$to.new" "$to"
done
remove_former_weights
mkdir -p /etc/khactl /var/log/khactl
mkdir -p -m 0711 /var/lib/khactl
./label-bundles || echo "install: cannot label the bundle directories for SELinux" >&2
# These are the administrator's from now on, and --remove keeps them: a zone may refer to them.
if [ -d /etc/firewalld/services ]; then
  for service in usr/lib/firewalld/services/*; do
    [ -e "/etc/firewalld/services/${service##*/}" ] || install -m 0644 "$service" /etc/firewalld/services/
  done
fi
for user in khactl-etcd khactl-apiserver khactl-controller-manager khactl-scheduler; do
  id "$user" >/dev/null 2>&1 ||
    useradd --system --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin --user-group "$user"
done
if $systemd; then
  systemctl daemon-reload
  for agent in $agents; do
    systemctl try-restart "$agent.service"
    systemctl enable --now "$agent.service"
  done
  systemctl enable --now khactl-shutdown.service
  # khad replaces a khavip of another version. It cannot recognize another build of its own version, which therefore gets SIGTERM.
  if systemctl --quiet is-active khad.service; then
    for exe in /proc/[0-9]*/exe; do
      case "$(readlink "$exe" 2>/dev/null)" in
        "$PREFIX/bin/khavip (deleted)" | "/usr/bin/khavip (deleted)")
          [ "$("$exe" --version)" = "$("$PREFIX/bin/khavip" --version)" ] || continue
          process="${exe#/proc/}"
          cmp -s "$exe" "$PREFIX/bin/khavip" || kill -TERM "${process%/exe}" || true ;;
      esac
    done
  fi
  echo "install: khad is running; next: khactl preflight"
else
  echo "install: systemd is not running: start $PREFIX/bin/khad and, on a node, $PREFIX/bin/khanode with your init system, and let their child processes keep running when they stop"
fi
