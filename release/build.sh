#!/usr/bin/env bash
# `make release`: build and sign a release of HEAD. docs/contributing/releasing.md describes the settings.
#
#     RELEASE_URL=URL SIGNING_KEY=FINGERPRINT [VERSION=X.Y.Z] release/build.sh [FOLDER]
#
# `make package` runs in a new clone, so no ignored file gets into the packages. FOLDER, by default dist/VERSION, appears
# only if every step succeeds.
set -euo pipefail
umask 022
source "$(dirname "$0")/settings.sh"
cd "$(dirname "$0")/.."

[ -e .git ] || fail "$PWD is not a clone. A release is built from a commit: use \`git clone\`."
changes=$(git status --porcelain)
[ -z "$changes" ] || fail "the clone has changes that are not committed. Commit them, or use a new clone:"$'\n'"$changes"
commit=$(git rev-parse HEAD)
tag=$(git tag --points-at HEAD --list 'v[0-9]*' --sort=version:refname | tail -n 1)
version=${VERSION:-${tag#v}}
[ -n "$version" ] || fail "this commit has no tag vX.Y.Z. Tag it, or set VERSION=X.Y.Z for a trial."
[[ $version =~ ^(0|[1-9][0-9]*)(\.(0|[1-9][0-9]*)){2}$ ]] || fail "$version is not a plain version. Use X.Y.Z, such as 1.2.0."
if [ -n "$tag" ]; then
  [ "$tag" = "v$version" ] || fail "this commit has the tag $tag, but VERSION is $version. Leave VERSION out."
  heading=$(grep -m 1 '^## ' CHANGELOG.md)
  [[ $heading == "## $version "* && $heading != *"not released"* ]] ||
    fail "CHANGELOG.md begins with \"$heading\". Change that to \"## $version (DATE)\", commit, and tag that commit instead."
elif git rev-parse --quiet --verify "refs/tags/v$version" > /dev/null; then
  fail "v$version is the tag of another commit. Check that out, or choose a new VERSION."
fi
folder=${1:-dist/$version}
[ ! -e "$folder" ] || fail "$folder exists. Move it away to build $version again."
check_url
check_tools
check_key

work=$(mktemp -d -t pyswarm-release-XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
# The packages take their version from this tag. Other tags are left out.
git init --quiet --initial-branch=main "$work/pyswarm"
git -C "$work/pyswarm" fetch --quiet --no-tags --depth=1 "$PWD" "$commit"
git -C "$work/pyswarm" checkout --quiet "$commit"
git -C "$work/pyswarm" -c tag.gpgSign=false tag "v$version"

echo "Building pyswarm $version"
env -u MAKEFLAGS -u VENV make --no-print-directory -C "$work/pyswarm" package || fail "\`make package\` failed; see above."
mkdir "$work/release"
# Not the archive for Windows workers, whose parts LIBRARIES.md does not list.
mv "$work/pyswarm/dist"/pyswarm*.{deb,tar.gz,whl} "$work/release/"
[ -e "$work/release/pyswarm_cluster-$version-py3-none-any.whl" ] ||
  fail "the packages lack the version $version, as when \`make package\` changes a tracked file: $(ls "$work/release")"
python3 "$work/pyswarm/release/libraries.py" "$work/release"/pyswarm-*-linux-*.tar.gz > "$work/release/LIBRARIES.md"
"$work/pyswarm/release/sign.sh" "$work/release"
mkdir -p "$(dirname "$folder")"
mv --no-target-directory "$work/release" "$folder"
echo "pyswarm $version is in $folder. Once that folder is served as $url, this installs a node:"
echo "  curl -fsSL $url/install.sh | sudo sh"
