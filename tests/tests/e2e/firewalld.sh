#!/usr/bin/env bash
# firewalld.sh TOOL STATE COMMAND…
# Runs firewalld or firewall-cmd from `scripts/fetch/tool firewalld` in a lab host, with a private D-Bus and khactl's services.
# The directory STATE holds that host's bus and configuration. Run it under `unshare --mount`.
set -euo pipefail

tool="$1" state="$2"
shift 2
export DBUS_SYSTEM_BUS_ADDRESS="unix:path=$state/bus"
mount -t overlay -o "lowerdir=/usr:$tool/usr" overlay /usr
[ "$1" = firewalld ] || exec "$@"

mkdir -p "$state"
cp -r "$tool/etc/firewalld" "$state/"
cp "$(dirname "$0")"/../../../packaging/firewalld/*.xml "$state/firewalld/services/"
# Modules and /run belong to the machine.
[ ! -e /sbin/modprobe ] || mount --bind /bin/true /sbin/modprobe
mount -t tmpfs tmpfs /run
dbus-daemon --session --fork --address "$DBUS_SYSTEM_BUS_ADDRESS"
exec firewalld --nofork --nopid --system-config "$state/firewalld" --log-target console
