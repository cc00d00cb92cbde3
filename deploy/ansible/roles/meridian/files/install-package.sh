#!/bin/sh
# Installs a .deb or a tarball of Meridian on this host, and restarts nothing. The package is first unpacked, and is
# refused unless its binary runs here and accepts the host's configuration.
# Usage: install-package.sh PACKAGE FEATURE_LEVEL
set -eu
PATH=$PATH:/usr/sbin:/sbin
package=$1
feature_level=$2
cache=/var/cache/meridian
unpacked=$(mktemp -d "$cache/unpacked.XXXXXX")
trap 'rm -rf "$unpacked" "$package"' EXIT

refuse() {
  echo "The package was not installed: $1" >&2
  exit 1
}

# A build keeps the version of the last release until the next one. `upgrade finalize --yes` came with level 6.
has_level_6() {
  "$1" admin upgrade finalize --yes --help >/dev/null 2>&1
}

case $package in
*.deb)
  command -v dpkg-deb >/dev/null || refuse "this host does not use .deb packages. Use the tarball."
  [ ! -e /usr/local/bin/meridian ] || refuse "/usr/local/bin/meridian would take precedence. Use the tarball."
  dpkg-deb --extract "$package" "$unpacked"
  ;;
*) tar -xf "$package" -C "$unpacked" ;;
esac

program=$(find "$unpacked" -type f -name meridian -perm -u+x | head -n 1)
[ -n "$program" ] || refuse "it contains no binary named meridian."
version=$("$program" -V) || refuse "its binary does not run on this host."
case $version in
"meridian 0."[0-5].*) refuse "the playbooks need release 0.6.0 or later." ;;
"meridian 0.6."*) if has_level_6 "$program"; then supported=6; else supported=5; fi ;;
*) supported=$feature_level ;;
esac
if [ "$feature_level" -gt "$supported" ]; then
  refuse "the cluster is at feature level $feature_level, which this release does not support."
fi
for service in serve:node router:router; do
  config=/etc/meridian/${service#*:}.toml
  [ ! -e "$config" ] || "$program" "${service%:*}" --config "$config" --check-config ||
    refuse "its binary rejects $config."
done

case $package in
*.deb)
  DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet --reinstall --allow-downgrades --no-remove \
    --no-install-recommends -o DPkg::Lock::Timeout=300 "$package"
  ;;
*)
  getent passwd meridian >/dev/null ||
    useradd --system --user-group --home-dir /var/lib/meridian --shell /usr/sbin/nologin meridian
  for unit in meridian.service meridian-router.service meridian-router.socket \
    meridian-drill.service meridian-drill.timer; do
    install -D -m 644 "$(find "$unpacked" -name "$unit" | head -n 1)" "/usr/local/lib/systemd/system/$unit"
  done
  install -D -m 755 "$program" /usr/local/bin/.meridian.new
  mv /usr/local/bin/.meridian.new /usr/local/bin/meridian
  systemctl daemon-reload
  ;;
esac
sha256sum <"$package" | cut -d' ' -f1 >"$cache/package.sha256"
