#!/usr/bin/env bash
# Builds a Debian package in FOLDER from the programs in BIN: config/debian.sh BIN FOLDER. Needs dpkg-dev.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${1:?usage: config/debian.sh BIN FOLDER} folder=${2:?usage: config/debian.sh BIN FOLDER}
version=$("$bin/kv-server" --version | cut -d' ' -f2)
architecture=$(dpkg --print-architecture)
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"

config/stage.sh "$bin" /usr "$root/usr"
# Debian 12 keeps units in /lib.
mv "$root/usr/lib" "$root/lib"
install -m644 LICENSE-MIT "$root/usr/share/doc/kv/copyright"

# Find the shared library dependencies.
mkdir -p "$root/debian" "$root/DEBIAN"
echo 'Source: kv' >"$root/debian/control"
needs=$(cd "$root" && dpkg-shlibdeps -O usr/bin/* 2>/dev/null | sed -n 's/^shlibs:Depends=//p')
rm -r "$root/debian"
cat >"$root/DEBIAN/control" <<END
Package: kv
Version: $version
Architecture: $architecture
Maintainer: The KV project <kv@localhost>
Installed-Size: $(du -sk --exclude=DEBIAN "$root" | cut -f1)
Depends: $needs, passwd
Recommends: ca-certificates
Suggests: age, redis-tools
Section: database
Priority: optional
Description: Redis-compatible, replicated key-value store
 KV keeps its data on disk, and replicates it across equal nodes with tunable
 quorums.
 .
 The systemd unit kv@NAME runs the node of /etc/kv/NAME.toml.
END
install -m755 -t "$root/DEBIAN" config/debian/{postinst,prerm,postrm}
mkdir -p "$folder"
dpkg-deb --root-owner-group -b "$root" "$folder/kv_${version}_$architecture.deb"
