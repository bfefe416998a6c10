#!/usr/bin/env bash
# Writes the archive, the Debian package and their checksums to FOLDER: config/dist.sh BIN FOLDER.
set -euo pipefail
usage='usage: config/dist.sh BIN FOLDER'
bin=$(realpath "${1:?$usage}")
folder=$(realpath -m "${2:?$usage}")
cd "$(dirname "$0")/.."
version=$("$bin/kv-server" --version | cut -d' ' -f2)
glibc=$(objdump --private-headers "$bin"/kv-{server,cli,bench} | grep -o 'GLIBC_[0-9.]*[0-9]' | sort -V | tail -n 1)
glibc=${glibc#GLIBC_}
name=kv-$version-$(uname -m)-glibc$glibc
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT

# The Containerfile expects only one archive.
mkdir -p "$folder"
rm -f "$folder"/{kv-*.tar.gz,kv_*.deb,SHA256SUMS}
config/stage.sh "$bin" /usr/local "$root/$name"
tar --create --gzip --file "$folder/$name.tar.gz" --directory "$root" --sort=name --owner=0 --group=0 "$name"
if command -v dpkg-shlibdeps >/dev/null; then
    config/debian.sh "$bin" "$folder"
else
    echo "error: the Debian package needs dpkg-dev; $folder has only the archive" >&2
    status=1
fi
cd "$folder"
shopt -s nullglob
sha256sum kv-*.tar.gz kv_*.deb | tee SHA256SUMS
echo "The programs in $folder need glibc $glibc or newer."
exit "${status:-0}"
