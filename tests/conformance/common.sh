# shellcheck shell=bash disable=SC2034 # The variables are for the scripts that source this file.
. scripts/env
# Containers that do not run as root read the images' files.
umask 022

# The lab's client host serves the images.
readonly REGISTRY=10.77.0.200:5000

cache=$KHACTL_CACHE/conformance
work=$cache/work suite=$cache/suite images=$cache/images
arch=$(dpkg --print-architecture)

say() { printf 'conformance: %s\n' "$*"; }
die() { say "$@" >&2; exit 1; }

. scripts/fetch/debian-packages
