# deb|tarball SHA256: install the package from standard input. Containers keep running.
mkdir -p "$marks"
# An installation finishes even if its caller is interrupted. The lock makes the next one wait for it.
exec 9< "$marks"
flock 9
work=$marks/work
rm -rf "$work"
mkdir "$work"
trap 'rm -rf "$work"' EXIT
file=$work/pyswarm.$1
cat > "$file"
echo "$2  $file" | sha256sum -c > /dev/null 2>&1 || fail "the uploaded package has the wrong checksum"

apt_install() {
  apt-get install -y -qq --reinstall --allow-downgrades --no-remove \
    -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold "$@" "$file"
}
deb() {
  export DEBIAN_FRONTEND=noninteractive
  # A new machine has no package lists yet, and one without internet access can skip recommended packages.
  apt_install || { apt-get update -qq; apt_install; } || apt_install --no-install-recommends
}
# The .deb recommends apparmor. As with the .deb, a machine that cannot install it still becomes a node.
install_apparmor() {
  grep -qsx Y /sys/module/apparmor/parameters/enabled && ! command -v apparmor_parser && command -v apt-get || return 0
  set -- env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-remove -o DPkg::Lock::Timeout=300 apparmor
  "$@" || { apt-get update -qq; "$@"; } || true
}
tarball() { install_apparmor; tar -xzf "$file" -C "$work" && "$work/pyswarm/install"; }
"$1" < /dev/null > "$work/log" 2>&1 9<&- || fail "$(tail -n 12 "$work/log")"
