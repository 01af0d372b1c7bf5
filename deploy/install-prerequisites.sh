#!/usr/bin/env bash
# Install the Debian packages that a node needs, and do nothing if all are installed.
#
#     deploy/install-prerequisites.sh
#     deploy/install-prerequisites.sh [GROUP...] [PACKAGE...]     install these groups and packages instead
#     deploy/install-prerequisites.sh --list ...                  print their names without installing
#     deploy/install-prerequisites.sh --missing ...               print only those that are not installed
#
# The groups are --node, --lab, --tutorial, --tests, --long-tests and --projects. No group includes another.
#
# No installed package is removed. One that does the same job is used instead, or ours is unpacked beside it; any other
# conflict is refused before anything is installed. The tutorial's packages are optional.
#
# The packages' own services are not started, neither now nor after a boot. Every name must exist in Debian 12, 13 and
# testing, so none has a version. Those of `make lab` and `make test` must exist in Ubuntu 24.04 too.
#
# With PREREQUISITES=installed nothing is checked or installed.
# With PREREQUISITES=optional a user other than root needs only Python and its venv module.
set -euo pipefail
cd "$(dirname "$0")"
arguments=("$@")

node=(
  e2fsprogs           # limits on containers' writable layers
  gcc                 # compiles the parts written in C; without them, slower Python code is used
  libnftables1        # published ports, NAT
  libseccomp2         # seccomp filters
  mount               # network volumes, the pool of cluster volumes, a lab's hosts
  procps              # `pyswarm-oci ps`
  python3-dev
  python3-venv
  uidmap              # user ID mappings for rootless containers
)
lab=(
  busybox-static      # the example image
  docker-registry     # the hosts' shared registry, started by the lab
  haproxy             # the proxy for routes, copied into an image
  iproute2            # network namespaces of the hosts
  slirp4netns         # the hosts' uplink
  util-linux          # nsenter, unshare
)
tutorial=(
  redis-server        # the tutorial's database, copied into an image
)
# What `make test` uses besides `node` and `lab`: small tools only. tests/lib/harness/declared_programs.py hides all other programs.
tests=(
  curl                # a client of Docker's API
  git                 # builds from repositories; released versions
  make                # tests of the Makefile
  openssl             # an independent TLS client
  xz-utils            # compressed archives
  zstd                # unpacks lab state saved by earlier releases
)
# What `make test-long` and the other suites use besides.
long_tests=(
  apt                 # tests of this script and of the Debian package
  bind9               # name servers for ACME's DNS challenge, in namespaces only
  btrfs-progs         # cluster volumes
  chromium            # browser tests of the dashboard
  crun                # a reference OCI runtime to compare with
  dbus-daemon         # for firewalld
  docker.io           # Docker's client and daemon, for compatibility tests
  etcd-client         # a clustered database, copied into an image
  etcd-server
  firewalld           # another firewall beside the node's rules, in namespaces only
  golang-cfssl        # an external certificate authority
  golang-github-containers-common # a distribution's seccomp profile
  iptables            # other firewalls beside the node's rules
  jq                  # scenarios for Docker's clients
  keepalived          # the floating address
  libfaketime         # simulated clock jumps
  nftables            # to list and break a node's rules
  nginx               # a backend that speaks HTTPS; copied into images too
  openssh-client      # ssh agents for builds
  openssh-server      # machines for `pyswarm deploy up ssh`, in namespaces; git over ssh for builds
  pebble              # an ACME server and its DNS server
  podman              # image compatibility tests; runs containers with `pyswarm-oci`
  postgresql          # a real database, copied into an image
  prometheus          # scrapes the metrics; promtool checks them and the alert rules
  redis-server        # the tutorial's database, copied into an image
  restic              # backups of volumes
  runc                # a reference OCI runtime to compare with
  skopeo              # image compatibility tests
  sqlite3             # a real database, copied into an image
  strace              # checks that a Raft member syncs to disk before it answers
  sudo                # `pyswarm deploy up ssh` as a non-root user
  systemd             # systemctl, for tests of units
  ufw                 # another firewall beside the node's rules, in namespaces only
  user-mode-linux     # a kernel with cgroup v2
  wireguard-tools     # shows the encrypted tunnels between nodes
)
# Only tests/e2e/projects needs these. It copies them into the images of its example projects.
projects=(
  apache2 libapache2-mod-php mariadb-server php-gd php-mysql prometheus-redis-exporter python3-django python3-psycopg2
  python3-redis rabbitmq-server wordpress
)
# In Debian 12, Docker's client and its builder are part of docker.io, and these packages do not exist.
split_from_docker=(docker-buildx docker-cli)
dpkg-query --listfiles docker.io 2>/dev/null | grep -x /usr/bin/docker >/dev/null || long_tests+=("${split_from_docker[@]}")

# Regular expressions for packages that do the same job as one of ours. If one is installed, it is used instead.
declare -A equivalents=(
  [docker.io]='docker-ce|moby-engine'
  [docker-cli]='docker-ce-cli|moby-cli'
  [docker-buildx]='docker-buildx-plugin|docker-ce-cli|moby-buildx|moby-cli' # Debian's does not suit their clients
  [postgresql]='postgresql-[0-9]+' # the user's service would start a second version too
  [redis-server]='valkey-redis-compat'
  [runc]='containerd\.io|moby-runc'
)
unpacked=/var/cache/pyswarm-unpacked # deploy/lab/images.py has this path too

installed=
if command -v dpkg-query >/dev/null; then
  installed=$(dpkg-query --show --showformat='${db:Status-Status} ${Package}\n' | sed -nE 's/^(installed|triggers-\S+) //p')
fi
is_installed() { [[ $'\n'$installed$'\n' == *$'\n'"$1"$'\n'* ]]; }

# ufw conflicts with iptables-persistent, and an installed one has the user's rules. busybox-static conflicts with busybox.
is_only_unpacked() { [ "$1" = ufw ] || { [ "$1" = busybox-static ] && is_installed busybox; }; }
is_present() { if is_only_unpacked "$1"; then [ -d "$unpacked/$1" ]; else is_installed "$1"; fi; }

# Print the packages that serve as these on this machine.
resolve() {
  local package
  for package in "$@"; do
    if [ "$package" = busybox-static ] && is_installed busybox; then echo busybox; fi
    if [ -z "${equivalents[$package]:-}" ] || is_installed "$package" || ! grep -xE "${equivalents[$package]}" <<< "$installed"; then
      echo "$package"
    fi
  done | awk '!listed[$0]++'
}

if [ $# -eq 0 ]; then packages=("${node[@]}"); else packages=(); fi
optional=()
only_list=false
only_missing=false
for word in "$@"; do
  case "$word" in
    --list) only_list=true ;;
    --missing) only_missing=true ;;
    --node) packages+=("${node[@]}") ;;
    --lab) packages+=("${lab[@]}") ;;
    --tutorial) optional+=("${tutorial[@]}") ;;
    --tests) packages+=("${tests[@]}") ;;
    --long-tests) packages+=("${long_tests[@]}") ;;
    --projects) packages+=("${projects[@]}") ;;
    *) packages+=("$word") ;;
  esac
done
required=" ${packages[*]} "
mapfile -t packages < <(resolve "${packages[@]}" "${optional[@]}")
if $only_list; then
  printf '%s\n' "${packages[@]}"
  exit 0
fi
if [ "${PREREQUISITES:-}" = installed ]; then exit 0; fi

# Print a cause, what to install by hand and how to continue, and exit.
unsupported() {
  local cause=$1
  shift
  echo "$cause A clone needs Debian 12 or 13, or Ubuntu 24.04 with its universe component." >&2
  echo "To continue here, install Python 3.11 or later and this system's equivalents of these Debian packages:" >&2
  echo "  $*" >&2
  echo "Then run the same command with PREREQUISITES=installed, and PYTHON=PATH if python3 is older." >&2
  exit 1
}

is_new_enough() { "$1" -I -c 'import sys; sys.exit(sys.version_info < (3, 11))' &>/dev/null; }
is_available() { [[ $(LC_ALL=C apt-cache policy "$1") =~ Candidate:\ [0-9] ]]; }

missing=()
for package in "${packages[@]}"; do is_present "$package" || missing+=("$package"); done
if $only_missing; then
  [ ${#missing[@]} -eq 0 ] || printf '%s\n' "${missing[@]}"
  exit 0
fi

if [ "${PREREQUISITES:-}" = optional ] && [ "$(id -u)" -ne 0 ]; then
  for python in "${PYTHON:-/usr/bin/python3}" python3 python3.1{3,2,1}; do
    if is_new_enough "$python"; then break; fi
  done
  if ! is_new_enough "$python" || ! "$python" -I -c 'import ensurepip' &>/dev/null; then
    echo "Python 3.11 or later with its venv module is missing. Install python3-venv, or set PYTHON=PATH." >&2
    echo "On Ubuntu 22.04 the package is python3.11-venv; on RHEL 9 and Amazon Linux 2023, python3.11." >&2
    exit 1
  fi
  [ ${#missing[@]} -eq 0 ] || echo "Continuing without these Debian packages, which only root can install: ${missing[*]}" >&2
  exit 0
fi

mapfile -t everything < <(printf '%s\n' "${node[@]}" "${lab[@]}" "${packages[@]}" | sort -u)
if ! command -v apt-get >/dev/null || ! command -v dpkg-query >/dev/null; then
  unsupported "Cannot install packages: this system has no apt." "${everything[@]}"
fi
if command -v python3 >/dev/null && ! is_new_enough "${PYTHON:-/usr/bin/python3}" && ! is_new_enough python3; then
  unsupported "This system's $(python3 --version 2>&1) is too old." "${everything[@]}"
fi

if [ ${#missing[@]} -eq 0 ]; then exit 0; fi

if [ "$(id -u)" -ne 0 ]; then
  echo "These packages are missing: ${missing[*]}" >&2
  echo "Install them, with their services turned off, and then try again:" >&2
  echo "  sudo $(printf '%q ' "$PWD/${0##*/}" "${arguments[@]}")" >&2
  exit 1
fi

# Wait for dpkg's lock: a new machine is often still running its automatic updates.
apt_install=(apt-get install -y -qq --no-install-recommends -o APT::Get::AutomaticRemove=false -o DPkg::Lock::Timeout=300)
simulate() { LC_ALL=C "${apt_install[@]}" --simulate "$@"; }
removals() { awk '$1 == "Remv" || $1 == "Purg" { print $2 }' | xargs; }

refuse() {
  printf '%s\n' "Nothing was installed, because of conflicts with this machine's packages:" "$1" >&2
  echo "Use another machine, such as a virtual one, or remove those packages yourself." >&2
  exit 1
}

./step.sh "Updating apt's package lists" apt-get update -qq || {
  [ $? -ne 130 ] || exit 130 # Ctrl-C
  echo "Some of apt's sources failed. Continuing with the package lists that it has." >&2
}
available=()
unavailable=()
to_unpack=()
for package in "${missing[@]}"; do
  if [[ $required != *" $package "* ]] && ! simulate --no-remove "$package" &>/dev/null; then
    echo "Continuing without $package, which only the tutorial needs: apt cannot add it to this machine's packages." >&2
  elif is_available "$package"; then
    if is_only_unpacked "$package"; then to_unpack+=("$package"); else available+=("$package"); fi
  elif [[ " ${split_from_docker[*]} " != *" $package "* ]]; then
    unavailable+=("$package")
  fi
done
if [ ${#unavailable[@]} -gt 0 ]; then
  unsupported "Nothing was installed: apt's sources lack ${unavailable[*]}." "${missing[@]}"
fi

if [ $((${#available[@]} + ${#to_unpack[@]})) -eq 0 ]; then exit 0; fi

plan=$(simulate "${available[@]}") || {
  echo "Nothing was installed. For apt's reasons, run: apt-get install --simulate ${available[*]}" >&2
  exit 1
}
if [ -n "$(removals <<< "$plan")" ]; then
  conflicts=$(for package in "${available[@]}"; do simulate "$package" | removals | sed -n "s/^./  $package would remove &/p"; done)
  refuse "${conflicts:-  ${available[*]} would remove $(removals <<< "$plan")}"
fi
mapfile -t additions < <(awk '$1 == "Inst" && $3 !~ /^\[/ { print $2 }' <<< "$plan" | sort -u)
mapfile -t upgrades < <(awk '$1 == "Inst" && $3 ~ /^\[/ { print $2 }' <<< "$plan" | sort -u)
announce() { [ $# -eq 1 ] || echo "$@" | fold -s -w 120; }
announce "To install, with their services turned off (${#additions[@]}):" "${additions[@]}"
announce "To upgrade, because those need it:" "${upgrades[@]}"
announce "To unpack in $unpacked, without installing:" "${to_unpack[@]}"

# List the links by which targets start units at boot. systemd's own units are left out,
# because a machine that is later booted with it needs its console and its mounts.
wanted_at_boot() {
  find /etc/systemd/system -path '*.wants/*' -type l ! -name 'getty@*' ! -name remote-fs.target ! -name 'systemd-*' \
    2>/dev/null | sort
}

# List the units that the new packages have enabled. A unit file in /etc is the user's, whatever its name.
new_units() {
  local files link
  files=$(dpkg-query --listfiles "${additions[@]}" 2>/dev/null | sed -n 's,.*/systemd/system/,,p')
  for link in $(comm -13 <(echo "$before") <(wanted_at_boot)); do
    if [[ $(realpath -m "$link") != /etc/* ]] && grep -qxF "$(basename "$(readlink "$link")")" <<< "$files"; then
      echo "${link##*/}"
    fi
  done | sort -u
}

policy=/usr/sbin/policy-rc.d
saved_policy=$policy.before-pyswarm
own_policy='exit 101 # pyswarm installs packages'
before=$(wanted_at_boot)
archives=$(mktemp -d /var/tmp/pyswarm-archives-XXXXXX)
finish() {
  local new
  trap '' INT HUP
  rm -rf "$archives"
  # Also remove our policy if an interrupted run left it behind: it would keep every service from starting.
  if grep -qsF "$own_policy" "$policy"; then rm -f "$policy"; fi
  if [ -e "$saved_policy" ]; then mv "$saved_policy" "$policy"; fi
  mapfile -t new < <(set +e; new_units)
  [ ${#new[@]} -eq 0 ] || ./turn-off-services.sh "${new[@]}"
}
trap finish EXIT

# apt downloads as the user _apt.
download() {
  install -d -o _apt "$1"
  ./step.sh "Downloading Debian packages" env --chdir "$1" apt-get download -qq "${@:2}"
}

umask 022
chmod 755 "$archives"
if [ ${#additions[@]} -gt 0 ]; then
  download "$archives/install" "${additions[@]}" "${upgrades[@]}"
  conflicts=$(./file-conflicts.sh "$archives"/install/*.deb)
  [ -z "$conflicts" ] || refuse "$conflicts"
fi
for package in "${to_unpack[@]}"; do
  download "$archives/unpack" "$package"
  mkdir -p "$unpacked"
  dpkg-deb --extract "$archives/unpack/$package"_*.deb "$unpacked/$package.new"
  mv "$unpacked/$package.new" "$unpacked/$package"
done
if [ ${#available[@]} -eq 0 ]; then exit 0; fi

# Neither the packages' scripts nor needrestart may start or restart a service.
if [ -e "$policy" ] && ! grep -qF "$own_policy" "$policy"; then mv "$policy" "$saved_policy"; fi
printf '#!/bin/sh\n%s\n' "$own_policy" > "$policy"
chmod 755 "$policy"
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
mkdir -p "$archives/install"

# An interrupted apt leaves packages unconfigured, and its next run would start their services. So it gets a session of
# its own, which the terminal does not signal. bash runs a trap only after the current command.
trap 'exit 130' INT HUP
./step.sh "Installing Debian packages (Ctrl-C takes effect afterwards)" setsid --wait "${apt_install[@]}" --no-remove \
  -o Dir::Cache::archives="$archives/install" -o Dpkg::Options::=--force-confold "${available[@]}" < /dev/null || exit 1
