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

install -Dt "$root/usr/bin" "$bin"/kv-{server,cli,bench}
install -d "$root/lib/systemd/system"
for unit in config/systemd/*; do
    sed 's|/usr/local/bin/|/usr/bin/|' "$unit" >"$root/lib/systemd/system/${unit##*/}"
done
# Same layout as the repository, so that relative links work.
install -Dm644 -t "$root/usr/share/doc/kv" README.md
find docs -type f -exec install -Dm644 {} "$root/usr/share/doc/kv/{}" \;
install -Dm644 -t "$root/usr/share/doc/kv/config" config/{reference.toml,grafana.json,*.yaml,haproxy.cfg}
install -Dm644 LICENSE-MIT "$root/usr/share/doc/kv/copyright"
install -d "$root"/usr/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d,man/man1}
"$bin/kv-cli" completions bash >"$root/usr/share/bash-completion/completions/kv-cli"
"$bin/kv-cli" completions zsh >"$root/usr/share/zsh/vendor-completions/_kv-cli"
"$bin/kv-cli" completions fish >"$root/usr/share/fish/vendor_completions.d/kv-cli.fish"
"$bin/kv-cli" man "$root/usr/share/man/man1"
gzip -9n "$root"/usr/share/man/man1/*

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
Description: Dynamo-style replicated key-value store
 KV partitions keys by consistent hashing and replicates them with tunable
 quorums. The systemd unit kv@NAME runs the node of /etc/kv/NAME.toml.
END
install -m755 -t "$root/DEBIAN" config/debian/{postinst,prerm,postrm}
mkdir -p "$folder"
dpkg-deb --root-owner-group -b "$root" "$folder/kv_${version}_$architecture.deb"
