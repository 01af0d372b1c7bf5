#!/bin/sh
{ # The shell reads up to the closing brace before it runs anything, so a truncated download does nothing.

# Install pyswarm on this machine. As root:
#
#     curl -fsSL @URL@/install.sh | sh
#
# This adds pyswarm's apt repository and installs the package. apt verifies every download against the key below, whose
# fingerprint is @FINGERPRINT@. Running it again does not upgrade or restart a node.
set -eu
umask 022
url='@URL@'
sources=/etc/apt/sources.list.d/pyswarm.sources
from_source='To build a package for this machine, run `make package` in a clone: docs/guides/installing.md.'

fail() {
  echo "pyswarm: $*" >&2
  exit 1
}

check_machine() {
  [ "$(uname -s)" = Linux ] || fail "a node needs Linux. On $(uname -s), install the client: docs/guides/installing.md."
  ID='' PRETTY_NAME='this system' VERSION_CODENAME=''
  if [ -r /etc/os-release ]; then . /etc/os-release; fi
  [ "$ID" != ubuntu ] || fail "there is no package for $PRETTY_NAME. Each package is compiled for one version of Python," \
    "and Ubuntu's LTS releases have other versions than Debian's. pyswarm has never been run on Ubuntu. $from_source"
  suite=
  for supported in @SUITES@; do
    if [ "$ID $VERSION_CODENAME" = "debian $supported" ]; then suite=$supported; fi
  done
  [ -n "$suite" ] || fail "there is no package for $PRETTY_NAME, only for Debian 12 and 13. $from_source"
  architecture=$(dpkg --print-architecture)
  [ "$architecture" = @ARCHITECTURE@ ] || fail "there is no package for $architecture, only for @ARCHITECTURE@. $from_source"
  [ "$(id -u)" -eq 0 ] || fail "installing needs root. Run: curl -fsSL $url/install.sh | sudo sh"
  [ ! -e /opt/pyswarm/uninstall ] ||
    fail "the tarball is installed in /opt/pyswarm. Upgrade it with a tarball: docs/guides/installing.md."
}

add_repository() {
  if [ -e "$sources" ]; then cp -p "$sources" "$scratch/previous"; fi
  trap 'restore_sources; rm -r "$scratch"' EXIT
  cat > "$sources" << END
Types: deb
URIs: $url
Suites: $suite
Components: main
Architectures: $architecture
Signed-By:
@KEY@
END
  # Into empty lists, because apt keeps using an earlier index when a new one fails to verify.
  mkdir -p "$scratch/lists/partial"
  apt_get update --error-on=any -o Dir::Etc::SourceList="$sources" -o Dir::Etc::SourceParts=- \
    -o Dir::State::Lists="$scratch/lists" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache= ||
    fail "failed to download or verify the index at $url; nothing was installed. Check the network and the clock, and" \
      "try again. Do not turn off apt's verification."
}

restore_sources() {
  if [ -e "$scratch/previous" ]; then mv "$scratch/previous" "$sources"; else rm -f "$sources"; fi
}

install_package() {
  apt_get update || echo "pyswarm: apt failed to update some of its sources; continuing with the others." >&2
  apt_get install --download-only --no-upgrade pyswarm ||
    fail "failed to download or verify the packages; nothing was installed. Fix the error above, and try again."
  trap 'rm -r "$scratch"' EXIT
  apt_get install --no-upgrade pyswarm || fail "apt failed to install pyswarm. Fix the error above, and run this again."
}

# The standard input is this script. A new machine often holds dpkg's lock for its automatic updates.
apt_get() {
  DEBIAN_FRONTEND=noninteractive apt-get --quiet --yes --no-remove --install-recommends -o DPkg::Lock::Timeout=300 \
    "$@" < /dev/null
}

[ $# -eq 0 ] || fail "install.sh takes no arguments."
check_machine
# `su` without a dash leaves out the directories that dpkg needs.
PATH=$PATH:/usr/sbin:/sbin
scratch=$(mktemp -d)
chmod 755 "$scratch" # apt downloads as the user _apt
trap 'exit 1' HUP INT TERM
add_repository
install_package
echo
echo "$(/usr/bin/pyswarm --version) is installed. Later versions come with \`apt upgrade\`."
if [ ! -e /var/lib/pyswarm/node.json ]; then
  echo "To start a cluster, run as root: pyswarm init"
  echo "To join one, run the command that \`pyswarm join-token worker\` prints on a manager."
fi
}
