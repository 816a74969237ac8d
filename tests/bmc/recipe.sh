#!/usr/bin/env bash
# Tests packaging/fence-agent with the real fence agents against both simulators, in a network namespace of its own. Needs root.
set -euo pipefail
[ "${1:-}" = --inside ] || exec unshare --net --pid --fork --kill-child --mount-proc "$0" --inside
cd "$(dirname "$0")/../.."
ip link set lo up
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() { echo "FAILED: $protocol: $*" >&2; exit 1; }

# with LINE…: the simulator's options, and these.
with() { { cat "$bmc/options"; printf '%s\n' "$@"; } | install -m 0600 /dev/stdin "$work/n1.conf"; }

# expect STATUS ACTION TEXT
expect() {
  local status=0 output
  output=$(PATH="$work/bin:$PATH" KHACTL_NODE=${node:-n1} packaging/fence-agent "$2" "$work" 2>&1) || status=$?
  echo "$protocol: $2 exits with $status: $output"
  [[ $status == "$1" && $output == *"$3"* ]] || fail "expected $1 and: $3"
  [[ $output != *"$secret"* ]] || fail "the output has the password"
}

# These record how the real programs are called.
mkdir "$work/bin"
for program in /usr/bin/ipmitool /usr/sbin/fence_{ipmilan,redfish}; do
  printf '#!/bin/sh\n{ echo "%s $*"; env; } >>%s/calls\nexec %s "$@"\n' "$program" "$work" "$program" |
    install /dev/stdin "$work/bin/${program##*/}"
done

for protocol in ipmi redfish; do
  bmc=$work/$protocol
  mkdir "$bmc"
  touch "$bmc"/{power,requests}
  echo "touch $bmc/power" >"$bmc/boot"
  scripts/harness/bmc "$protocol" 127.0.0.1 6230 "$bmc" sh -c "sleep 1; rm $bmc/power" 2>"$bmc/log" &
  until [ -e "$bmc/options" ]; do
    kill -0 $! || fail "$(cat "$bmc/log")"
    sleep 0.1
  done
  secret=$(grep -oP '^password=.*\K[0-9a-f]{12}' "$bmc/options")

  with
  expect 0 check "n1 is on"
  expect 1 reboot usage
  KHACTL_FENCE_ACTION=check expect 0 check "n1 is on"
  for pair in check:off check:on off:check off:on on:check on:off; do
    KHACTL_FENCE_ACTION=${pair%:*} expect 1 "${pair#*:}" "khactl asked for '${pair%:*}'"
  done
  node=n2 expect 1 off "n2.conf does not exist"
  chmod 0640 "$work/n1.conf"
  expect 1 off "mode 0600"
  with "pasword=$secret"
  expect 1 off "unsupported option"
  with missing_as_off=1
  expect 1 off "unsupported option"
  with password=wrong-password
  expect 1 check "cannot read the power state"
  expect 1 off "cannot power off"
  with ipport=6231 ipmitool_timeout=1
  expect 1 off "cannot power off"
  if [ "$protocol" = redfish ]; then
    with ca_file=/etc/ssl/certs/ca-certificates.crt ssl_insecure=0
    expect 1 check CERTIFICATE_VERIFY_FAILED
    with ca_file=/etc/ssl/certs/ca-certificates.crt ssl_insecure=1
    expect 0 check "n1 is on"
    sed -i /^systems_uri/d "$work/n1.conf"
    expect 1 off "needs systems_uri"
  fi
  with action=off
  expect 0 check "n1 is on"
  [ ! -s "$bmc/requests" ] || fail "the BMC got a request: $(cat "$bmc/requests")"

  touch "$bmc/stuck"
  with power_timeout=2
  expect 1 off "Timed out"
  rm "$bmc/stuck"
  with action=reboot method=cycle
  expect 0 off "n1 is off"
  [ ! -e "$bmc/power" ] || fail "the machine is on"
  KHACTL_FENCE_ACTION=off expect 0 off "n1 is off"
  expect 1 check "names another machine"
  [ "$(sort -u "$bmc/requests")" = off ] || fail "the BMC got: $(cat "$bmc/requests")"

  touch "$bmc/stuck"
  with power_timeout=2
  expect 1 on "cannot power on"
  rm "$bmc/stuck"
  : >"$bmc/requests"
  with action=reboot method=cycle
  KHACTL_FENCE_ACTION=on expect 0 on "n1 is on"
  expect 0 on "n1 is on"
  [ -e "$bmc/power" ] || fail "the machine is off"
  [ "$(cat "$bmc/requests")" = on ] || fail "the BMC got: $(cat "$bmc/requests")"
  grep -q 'chassis power off' "$work/calls" || fail "no call was recorded"
  ! grep -F "$secret" "$work/calls" || fail "the password is in arguments or the environment"
done
