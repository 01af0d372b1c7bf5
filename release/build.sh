#!/usr/bin/env bash
# `make release`: build and sign a release of HEAD. docs/guides/releasing.md describes the settings.
#
#     RELEASE_URL=URL SIGNING_KEY=FINGERPRINT [VERSION=X.Y.Z] release/build.sh [FOLDER]
#
# `make package` runs on a new root of each Debian, so nothing that is installed here gets into the packages. FOLDER,
# by default dist/VERSION, appears only if every step succeeds.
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
[ "$(id -u)" -eq 0 ] || fail "installing the Debian roots for the build needs root. Run it again as root."
deploy/install-prerequisites.sh apt-utils gnupg mmdebstrap python3
command -v npm > /dev/null || deploy/install-prerequisites.sh npm
check_key

work=$(mktemp -d -t pyswarm-release-XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
# The packages take their version from this tag. Other tags are left out.
git init --quiet --initial-branch=main "$work/pyswarm"
git -C "$work/pyswarm" fetch --quiet --no-tags --depth=1 "$PWD" "$commit"
git -C "$work/pyswarm" checkout --quiet "$commit"
git -C "$work/pyswarm" -c tag.gpgSign=false tag "v$version"
# Fetched once here: installing npm in each root takes longer than the build.
(cd "$work" && /usr/bin/python3 -B -m pyswarm.deploy.package.xterm)

build_on() {
  local suite=$1 local_cas=/usr/local/share/ca-certificates # for networks whose proxy intercepts TLS
  echo "Building pyswarm $version on Debian $suite"
  # In a mount namespace, so that an interrupted build leaves no mounts.
  env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root TMPDIR="$work" work="$work" suite="$suite" local_cas=$local_cas \
    unshare --mount \
    mmdebstrap --mode=root --variant=apt --format=null --dpkgopt=force-unsafe-io --include=ca-certificates,git,make \
    --setup-hook='if [ -d $local_cas ]; then cp -r --parents $local_cas "$1"; fi' \
    --customize-hook='cp -a "$work/pyswarm" "$1/root/"' \
    --customize-hook='env -u TMPDIR -u APT_CONFIG chroot "$1" make -C /root/pyswarm --assume-old=xterm package' \
    --customize-hook='cp -r "$1/root/pyswarm/dist" "$work/$suite"' \
    "$suite" > "$work/$suite.log" 2>&1 || fail "the build on $suite failed:"$'\n'"$(tail -n 40 "$work/$suite.log")"
}
export -f build_on fail
printf '%s\n' "${!PYTHON_OF[@]}" | work=$work version=$version xargs --max-procs=0 -I SUITE bash -c 'build_on SUITE'

mkdir "$work/release"
# Each root builds the same sdist and the same wheel for clients.
for suite in "${!PYTHON_OF[@]}"; do mv "$work/$suite"/pyswarm* "$work/release/"; done
[ -e "$work/release/pyswarm_cluster-$version-py3-none-any.whl" ] ||
  fail "the packages lack the version $version, as when \`make package\` changes a tracked file: $(ls "$work/release")"
/usr/bin/python3 "$work/pyswarm/release/libraries.py" "$work/release"/*.deb > "$work/release/LIBRARIES.md"
"$work/pyswarm/release/sign.sh" "$work/release"
mkdir -p "$(dirname "$folder")"
mv --no-target-directory "$work/release" "$folder"
echo "pyswarm $version is in $folder. Once that folder is served as $url, this installs a node:"
echo "  curl -fsSL $url/install.sh | sh"
