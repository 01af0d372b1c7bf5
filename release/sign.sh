#!/usr/bin/env bash
# Make a folder of packages a signed release: write apt's indexes, the install script and the checksums.
#
#     RELEASE_URL=URL SIGNING_KEY=FINGERPRINT release/sign.sh FOLDER
#
# build.sh ends with this. Run it again to move a release to another address or key.
set -euo pipefail
umask 022
here=$(realpath "$(dirname "$0")")
source "$here/settings.sh"
[ $# -eq 1 ] && [ -d "$1" ] || fail "usage: $0 FOLDER"
check_url
check_key
cd "$1"
architecture=$(dpkg --print-architecture)
for python in "${PYTHON_OF[@]}"; do
  compgen -G "pyswarm_*-py${python}_$architecture.deb" > /dev/null ||
    fail "$1 has no package for Python $python on $architecture. Name a folder that \`make release\` has written."
done

# One suite for each Debian: in a shared one, apt would prefer the package for the later Python on both.
rm -rf dists
for suite in "${!PYTHON_OF[@]}"; do
  index=dists/$suite/main/binary-$architecture/Packages
  mkdir -p "${index%/*}"
  for package in pyswarm_*-py"${PYTHON_OF[$suite]}_$architecture".deb; do apt-ftparchive packages "$package"; done > "$index"
  gzip --keep --no-name "$index"
  fields=(Origin=pyswarm Label=pyswarm "Suite=$suite" "Codename=$suite" Components=main "Architectures=$architecture")
  release=$(apt-ftparchive "${fields[@]/#/-oAPT::FTPArchive::Release::}" release "dists/$suite")
  sign --clearsign --output "dists/$suite/InRelease" <<< "$release"
done

gpg --batch --armor --export-options export-minimal --export "$key" > signing-key.asc
script=$(< "$here/install.sh")
script=${script//@URL@/$url}
script=${script//@ARCHITECTURE@/$architecture}
script=${script//@SUITES@/${!PYTHON_OF[*]}}
script=${script//@FINGERPRINT@/${key^^}}
# As the continuation lines of a field in apt's sources.
script=${script//@KEY@/$(sed 's/^$/./; s/^/ /' signing-key.asc)}
printf '%s\n' "$script" > install.sh

sha256sum pyswarm* LIBRARIES.md install.sh signing-key.asc > SHA256SUMS
sign --detach-sign --output SHA256SUMS.asc SHA256SUMS
