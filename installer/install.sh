#!/bin/sh
# Installs the Xebec package that fits this machine. It starts nothing, and restarts nothing.
set -eu

usage() {
  cat <<END
Usage: install.sh [OPTIONS] SOURCE

SOURCE is a folder or a URL with the packages and their SHA256SUMS.

  --format deb|rpm|tar   the kind of package [default: by the package manager]
  --prefix DIR           where a tarball is unpacked [default: /usr/local]
  --sums-sha256 HASH     the SHA-256 of SHA256SUMS itself; an http:// source needs it
  --dry-run              fetch and verify the package, and install nothing
END
}

fail() {
  echo "install.sh: $*" >&2
  exit 1
}

has() {
  command -v "$1" >/dev/null
}

# Also from a folder, so that what is verified is what is installed.
fetch() {
  case $source in
    http://* | https://*)
      curl --fail --silent --show-error --location --proto-redir =https --retry 5 --retry-connrefused \
        --output "$work/$1" "$source/$1"
      ;;
    *) cp -- "$source/$1" "$work/$1" ;;
  esac || fail "failed to fetch $1"
}

verify() {
  found=$(sha256sum <"$work/$1" | cut -d' ' -f1)
  [ "$found" = "$2" ] || fail "$1 has the SHA-256 $found, not $2; nothing was installed"
}

source='' format='' prefix='' sums_sha256='' dry_run=''
while [ $# -gt 0 ]; do
  case $1 in
    --format) format=${2:?--format needs a value} && shift ;;
    --prefix) prefix=${2:?--prefix needs a value} && shift ;;
    --sums-sha256) sums_sha256=${2:?--sums-sha256 needs a value} && shift ;;
    --dry-run) dry_run=yes ;;
    -h | --help) usage && exit ;;
    -*) fail "unknown option $1; see --help" ;;
    *)
      [ -z "$source" ] || fail "name one source"
      source=${1%/}
      ;;
  esac
  shift
done

case $source in
  '') usage >&2 && exit 2 ;;
  http://*) [ -n "$sums_sha256" ] || fail "anyone on the way can change what http:// serves; pass --sums-sha256" ;;
esac

machine=$(uname -m)
case $machine in
  x86_64) architecture=amd64 ;;
  aarch64) architecture=arm64 ;;
  *) fail "there are no packages for $machine" ;;
esac

if [ -z "$format" ]; then
  if has apt-get; then format=deb; elif has dnf; then format=rpm; else format=tar; fi
fi
case $format in
  deb) suffix=_$architecture.deb ;;
  rpm) suffix=.$machine.rpm ;;
  tar) suffix=-linux-$architecture.tar.gz ;;
  *) fail "--format is deb, rpm or tar, not $format" ;;
esac
[ -z "$prefix" ] || [ "$format" = tar ] || fail "--prefix needs --format tar"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# apt reads a package as a user of its own.
chmod 755 "$work"

fetch SHA256SUMS
[ -z "$sums_sha256" ] || verify SHA256SUMS "$sums_sha256"
line=$(grep -E "^[0-9a-f]{64}  xebec[-_][-0-9A-Za-z.+~]+$suffix\$" "$work/SHA256SUMS") || fail "SHA256SUMS lists no xebec*$suffix"
[ "$(echo "$line" | wc -l)" -eq 1 ] || fail "SHA256SUMS lists several xebec*$suffix"

package=${line##* }
fetch "$package"
verify "$package" "${line%% *}"
echo "verified $package"
[ -z "$dry_run" ] || exit 0

case $format in
  deb)
    # For the recommended packages, such as containerd. At a first boot, another apt may hold the lock.
    apt-get update -q || echo "install.sh: going on with the package lists that this machine has" >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -qy -o DPkg::Lock::Timeout=300 "$work/$package"
    ;;
  rpm) dnf install -y "$work/$package" ;;
  tar)
    mkdir -p "${prefix:=/usr/local}"
    tar -C "$prefix" --no-overwrite-dir --keep-directory-symlink -xzf "$work/$package"
    ;;
esac
echo "installed $package"
