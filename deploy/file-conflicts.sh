#!/usr/bin/env bash
# Print a line for each Debian archive that would overwrite a file of an installed package.
#
#     deploy/file-conflicts.sh ARCHIVE...
#
# apt knows only the conflicts that packages declare. dpkg finds the others while it unpacks, and then leaves the rest
# unconfigured. This reads the archives' lists of checksums, which is quick but does not show their symbolic links.
set -euo pipefail

control=$(mktemp -d)
trap 'rm -rf "$control"' EXIT

# Without /usr, because packages list some files below /bin and /lib, which are links into it.
paths() { sed -E "s,^([0-9a-f]+  |/)(usr/)?,$1 ,"; }

facts() {
  local archive package
  for archive in "$@"; do
    rm -f "$control"/*
    dpkg-deb --control "$archive" "$control"
    touch "$control"/{md5sums,conffiles,preinst}
    package=$(sed -n 's/^Package: //p' "$control/control")
    echo "archive $package $(sed -n 's/^Replaces://p' "$control/control" | tr , ' ')"
    # Such a package moves the other's files aside itself.
    grep -q dpkg-divert "$control/preinst" || cat "$control"/{md5sums,conffiles} | paths new
  done
  paths diverted < /var/lib/dpkg/diversions
  dpkg-query --show --showformat='installed ${Package} ${db:Status-Status} ${Replaces}\n${db-fsys:Files}' |
    sed 's/^ //; /^installed/s/,/ /g' | paths old
}

facts "$@" | awk '
  $1 == "archive" || $1 == "installed" { package = $2; for (i = 3; i <= NF; i++) replaces[package, $i] = 1 }
  $1 == "archive" { has_archive[package] = 1 }
  $1 == "installed" { stays = !has_archive[package] && $3 != "config-files" }
  { path = substr($0, length($1) + 2) }
  $1 == "new" { source[path] = package }
  $1 == "diverted" { delete source[path] }
  $1 == "old" && stays && path in source {
    other = source[path]
    if (!replaces[other, package] && !replaces[package, other] && !reported[other, package]++)
      print "  " other " would overwrite " path " of " package
  }'
