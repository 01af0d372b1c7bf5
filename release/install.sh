#!/bin/sh
{ # The shell reads up to the closing brace before it runs anything, so a truncated download does nothing.

# Install pyswarm on this machine:
#
#     curl -fsSL @URL@/install.sh | sudo sh
#
# With apt, this adds pyswarm's repository and installs the package. apt verifies every download against the key below,
# whose fingerprint is @FINGERPRINT@. Elsewhere it installs the tarball, which must have the checksum below.
# Running it again does not upgrade or restart a node, except with `sh -s -- --upgrade`.
set -eu
umask 022
url='@URL@'
version='@VERSION@'
min_glibc=2.34
home=/opt/pyswarm
sources=/etc/apt/sources.list.d/pyswarm.sources
from_source='To run a node on the Python of this machine, install from source: docs/reference/installing.md.'

main() {
  case "$*" in
    '') upgrade=false ;;
    --upgrade) upgrade=true ;;
    *) fail "usage: install.sh [--upgrade]" ;;
  esac
  # `su` without a dash leaves out the directories of ldconfig and of dpkg's tools.
  PATH=$PATH:/usr/sbin:/sbin
  check_machine
  # Not in /tmp, which may be small or mounted with noexec: the preflight runs from here.
  scratch=$(mkdir -p /opt && mktemp -d /opt/.pyswarm-install-XXXXXX) || fail "pyswarm is installed in /opt. Make it writable."
  trap 'rm -rf "$scratch"' EXIT
  trap 'exit 1' HUP INT PIPE TERM
  chmod 755 "$scratch" # apt downloads as the user _apt

  # Some RPM systems have apt too, but it does not manage their packages.
  if [ ! -e "$home/uninstall" ] && has apt-get && dpkg-query --show libc6 > /dev/null 2>&1; then
    add_repository
    install_deb
    upgrade_command='apt update && apt install pyswarm'
  else
    if [ ! -e "$home/uninstall" ] || $upgrade; then install_tarball; fi
    upgrade_command="curl -fsSL $url/install.sh | sh -s -- --upgrade"
  fi

  installed=$("$home/bin/pyswarm" --version) || fail "the installed pyswarm does not start. Run as root: $upgrade_command"
  echo
  echo "$installed is installed. To upgrade it, run as root: $upgrade_command"
  if [ ! -e /var/lib/pyswarm/node.json ]; then
    echo "To start a cluster, run as root: pyswarm init"
    echo "To join one, run the command that \`pyswarm join-token worker\` prints on a manager."
  fi
}

check_machine() {
  [ "$(uname -s)" = Linux ] || fail "a node needs Linux. On $(uname -s), install the client: docs/reference/installing.md."
  machine=$(uname -m)
  case $machine in
    x86_64) architecture=amd64 tarball_sha256='@SHA256_x86_64@' ;;
    aarch64) architecture=arm64 tarball_sha256='@SHA256_aarch64@' ;;
    *) fail "there is no package for $machine, only for x86_64 and aarch64. $from_source" ;;
  esac
  systems='such as Ubuntu 22.04, Debian 12, Amazon Linux 2023 or RHEL 9, or a later one'
  glibc=$(getconf GNU_LIBC_VERSION 2> /dev/null) || fail "this system has no glibc. Use one with glibc $min_glibc, $systems."
  printf '%s\n' "glibc $min_glibc" "$glibc" | sort -C -V ||
    fail "this system has $glibc. Use one with glibc $min_glibc, $systems."
  [ "$(getconf LONG_BIT)" = 64 ] || fail "this is a 32-bit system on a 64-bit kernel. Install its 64-bit edition."
  [ "$(id -u)" -eq 0 ] || fail "installing needs root. Run: curl -fsSL $url/install.sh | sudo sh$(! $upgrade || echo ' -s -- --upgrade')"
}

add_repository() {
  if [ -e "$sources" ]; then cp -p "$sources" "$scratch/previous"; fi
  trap 'restore_sources; rm -rf "$scratch"' EXIT
  cat > "$sources" << END
Types: deb
URIs: $url
Suites: stable
Components: main
Architectures: $architecture
Signed-By:
@KEY@
END
  # Into empty lists, because apt keeps using an earlier index when a new one fails to verify.
  mkdir -p "$scratch/lists/partial" "$scratch/archives/partial"
  apt_get update --error-on=any -o Dir::Etc::SourceList="$sources" -o Dir::Etc::SourceParts=- \
    -o Dir::State::Lists="$scratch/lists" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache= ||
    fail "failed to download or verify the index at $url; nothing was installed. Check the network and the clock, and" \
      "try again. Do not turn off apt's verification."
}

restore_sources() {
  if [ -e "$scratch/previous" ]; then mv "$scratch/previous" "$sources"; else rm -f "$sources"; fi
}

install_deb() {
  limits=
  apt_get update || log "apt failed to update some of its sources; continuing with the others."
  apt_get install --download-only --upgrade="$upgrade" pyswarm ||
    fail "failed to download or verify the packages; nothing was installed. Fix the error above, and try again."
  for package in "$scratch"/archives/pyswarm_*.deb; do
    if [ -e "$package" ]; then preflight_deb "$package"; fi # there is none if pyswarm is already installed
  done
  trap 'rm -rf "$scratch"' EXIT
  apt_get install --upgrade="$upgrade" pyswarm || fail "apt failed to install pyswarm. Fix the error above, and run this again."
  print_limits # again, since apt's output has scrolled them away
}

# The preflight probes the kernel through the system's libraries, so those are installed first.
preflight_deb() {
  dpkg-deb --extract "$1" "$scratch/unpacked" || fail "failed to unpack the package; nothing was installed. Free up space in /opt."
  apt_get satisfy -o APT::Get::Build-Dep-Automatic=true "$(dpkg-deb --field "$1" Depends)" ||
    fail "apt failed to install the libraries that pyswarm needs. Fix the error above, and run this again."
  status=0
  limits=$("$scratch/unpacked$home/bin/python3" -I -m pyswarm.deploy.package.preflight) || status=$?
  print_limits
  [ $status -eq 0 ] || fail "this machine cannot run a node, so pyswarm was not installed. Fix the error above, and try again."
  rm -r "$scratch/unpacked"
}

print_limits() { [ -z "$limits" ] || printf '\n%s\n' "$limits" >&2; }

# A new machine often holds dpkg's lock for its automatic updates. Ubuntu's needrestart would restart other services.
apt_get() {
  DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get --quiet --yes --no-remove --install-recommends \
    -o DPkg::Lock::Timeout=300 -o Dir::Cache::Archives="$scratch/archives" "$@"
}

# A checksum in this script is as trustworthy as a key in it, and needs no gpgv, which Amazon Linux lacks.
install_tarball() {
  tarball=pyswarm-$version-linux-$machine.tar.gz
  echo "Downloading $url/$tarball"
  curl -fsSL --retry 3 --connect-timeout 30 --speed-time 60 --output "$scratch/$tarball" "$url/$tarball" ||
    fail "failed to download $url/$tarball; nothing was installed. Fix the error above, and try again."
  [ "$(sha256sum < "$scratch/$tarball")" = "$tarball_sha256  -" ] ||
    fail "$url/$tarball has the wrong checksum; nothing was installed. Download this script again, and run it."
  install_requirements
  tar -xzf "$scratch/$tarball" -C "$scratch" || fail "failed to unpack the tarball. Free up space in /opt, and try again."
  if [ ! -e "$home/uninstall" ]; then
    recommend mkfs.ext4 e2fsprogs 'Limits on writable layers'
    recommend mkfs.btrfs btrfs-progs 'Cluster volumes'
    recommend keepalived keepalived 'Floating addresses'
  fi
  "$scratch/pyswarm/install" # begins with the preflight
}

# dnf is asked for files and libraries, since package names differ, and only for missing ones, since a full package may
# conflict with an installed minimal one.
install_requirements() {
  for program in bash find findmnt gzip mount setpriv tar; do
    has "$program" || set -- "$@" "/usr/bin/$program"
  done
  for library in libnftables.so.1 libseccomp.so.2 libstdc++.so.6; do
    ldconfig -p | grep -F "$library (" > /dev/null || set -- "$@" "$library()(64bit)"
  done
  [ $# -gt 0 ] || return 0
  missing=$(echo "$*" | sed 's/()(64bit)//g')
  has dnf || fail "this system lacks $missing; nothing was installed. Use its package manager to add that, and try again."
  dnf -y install "$@" || fail "dnf failed to install $missing; pyswarm was not installed. Fix the error above, and try again."
}

# Usage: recommend PROGRAM PACKAGE FEATURES. RHEL 9, for one, has no btrfs-progs.
recommend() {
  has "$1" || { has dnf && dnf -y install "$2" > /dev/null 2>&1; } ||
    log "$3 need the package $2, which could not be installed. Continuing without it."
}

has() { command -v "$1" > /dev/null; }
log() { echo "pyswarm: $*" >&2; }
fail() {
  log "$@"
  exit 1
}

main "$@" < /dev/null # the standard input is this script
}
