#!/usr/bin/env bash
# Fills an empty directory with the driver and a volume that holds a new database, and prints the manifest that runs both. Needs root.
# The Pods take Python and PostgreSQL from this machine's /usr, so they need no image of their own.
set -euo pipefail
san=$1 image=$2
cd "$(dirname "$0")"

if ! server=$(compgen -G '/usr/lib/postgresql/*/bin/postgres' | sort -V | tail -n 1) || ! /usr/bin/python3 -c 'import grpc'; then
  echo "PostgreSQL or python3-grpcio is missing: run scripts/setup storage" >&2
  exit 1
fi
bin=$(dirname "$server")
# Only some architectures have /lib64.
loader=/lib64
[ -e "$loader" ] || loader=/lib
sed "s|@SAN@|$san|; s|@IMAGE@|$image|; s|@SERVER@|$server|; s|@LOADER@|$loader|" manifest.yaml

cp driver.py "$san"
cd "$san"
chmod 0711 .
touch attached
ln -s "$bin/psql" psql
install -d -o 65534 -g 65534 disk
TZ=UTC setpriv --reuid 65534 --regid 65534 --clear-groups "$bin/initdb" --no-sync --no-locale --auth trust --username postgres disk/db >&2
echo 'host all all all trust' >disk/db/pg_hba.conf
cat >>disk/db/postgresql.conf <<END
listen_addresses = '*'
unix_socket_directories = ''
shared_buffers = 16MB
huge_pages = off
END
