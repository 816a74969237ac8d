#!/usr/bin/env bash
# Serves a site's registries and its proxy, prints "ready", and runs until it is killed.
# Arguments: the directory from `scripts/fetch/tool registry`, an empty directory, this host's address, an image archive of the lab.
#
#   registry.test:5000   needs ann's login and a client certificate
#   mirror.test:5001     needs bob's login
#   ADDRESS:5002         needs neither
#   ADDRESS:3128         the proxy, which needs eve's login
#
# All registries have the images app and hub/mirrored. The directory gets their CA, the client's files, the passwords and the logs.
set -euo pipefail
tools=$1 address=$3 image=$4
cd "$2"

printf '%s\n' 'c4nary "of\ registry' >ann.password
printf '%s\n' c4nary-of-mirror >bob.password
printf '%s\n' c4nary-of-proxy >eve.password
# The bcrypt hashes of the first two.
cat >ann.htpasswd <<'END'
ann:$2b$04$MmAwCaC7yBwGCAeDrBi1ReU6pz5HKS1vOsW2bOHj/5.sXN1HjNGrm
END
cat >bob.htpasswd <<'END'
bob:$2b$04$T7ElqBEQON5iNCS.ToKiLescQPTOCGJtACXbeLo3eq6rOlu6l8wwu
END

# certificate NAME OPTION…
certificate() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 2 -subj "/CN=$1" -keyout "$1.key" -out "$1.crt" "${@:2}" 2>>openssl.log
}
leaf=(-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE)
certificate ca
certificate server "${leaf[@]}" -addext "subjectAltName=DNS:registry.test,DNS:mirror.test,IP:$address"
certificate client "${leaf[@]}"

# registry PORT TLS-FIELDS [USER]
registry() {
  {
    echo "version: 0.1"
    echo "storage: {filesystem: {rootdirectory: $PWD/storage}}"
    echo "http: {addr: '$address:$1', tls: {certificate: server.crt, key: server.key$2}}"
    [ -z "${3:-}" ] || echo "auth: {htpasswd: {realm: test, path: $3.htpasswd}}"
  } >"$1.yaml"
  "$tools/docker-registry" serve "$1.yaml" &>"$1.log" &
}
registry 5000 ", clientcas: [ca.crt]" ann
registry 5001 "" bob
registry 5002 ""
printf 'Listen %s\nPort 3128\nBasicAuth eve %s\nLogLevel Connect\n' "$address" "$(cat eve.password)" >proxy.conf
"$tools/tinyproxy" -d -c proxy.conf &>proxy.log &

api=https://$address:5002/v2
call() { curl -fsS --noproxy '*' --cacert ca.crt --retry 60 --retry-delay 1 --retry-connrefused -o /dev/null "$@"; }

# upload REPOSITORY FILE MEDIA-TYPE: prints the blob's descriptor.
upload() {
  local location digest
  digest=sha256:$(sha256sum <"$2" | cut -d' ' -f1)
  location=$(call -X POST -w '%header{location}' "$api/$1/blobs/uploads/")
  call -T "$2" "$location&digest=$digest"
  printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' "$3" "$digest" "$(stat -c %s "$2")"
}

tar -xf "$image" config.json layer.tar
for repository in app hub/mirrored; do
  # No node has this configuration yet, so a pull downloads a blob.
  jq --arg author "$repository" '.author = $author' config.json >own.json
  config=$(upload "$repository" own.json config.v1+json)
  layer=$(upload "$repository" layer.tar layer.v1.tar)
  call -X PUT -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' \
    -d "{\"schemaVersion\":2,\"config\":$config,\"layers\":[$layer]}" "$api/$repository/manifests/latest"
done
echo ready
wait
