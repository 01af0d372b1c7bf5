#!/usr/bin/env bash
# Install the Debian packages that a node needs, and do nothing if all are installed.
#
#     deploy/install-prerequisites.sh
#     deploy/install-prerequisites.sh [GROUP...] [PACKAGE...]     install these groups and packages instead
#     deploy/install-prerequisites.sh --list ...                  print their names without installing
#
# The groups are --node, --lab, --tutorial, --tests, --long-tests and --projects. No group includes another.
#
# The packages' own services are not started, neither now nor after a boot. Every name must exist in Debian 12, 13 and
# testing, so none has a version. With PREREQUISITES=installed nothing is checked or installed. With
# PREREQUISITES=optional a user other than root needs only Python and its venv module.
set -euo pipefail
cd "$(dirname "$0")"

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
# What `make test` uses besides `node` and `lab`: small tools only. tests/lib/declared_programs.py hides all other programs.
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
)
# Only `make test-projects` needs these. It copies them into the images of its example projects.
projects=(
  apache2 libapache2-mod-php mariadb-server php-gd php-mysql prometheus-redis-exporter python3-django python3-psycopg2
  python3-redis wordpress
)
# In Debian 12, Docker's client and its builder are part of docker.io, and these packages do not exist.
split_from_docker=(docker-buildx docker-cli)
dpkg-query --listfiles docker.io 2>/dev/null | grep -x /usr/bin/docker >/dev/null || long_tests+=("${split_from_docker[@]}")

if [ $# -eq 0 ]; then packages=("${node[@]}"); else packages=(); fi
only_list=false
for word in "$@"; do
  case "$word" in
    --list) only_list=true ;;
    --node) packages+=("${node[@]}") ;;
    --lab) packages+=("${lab[@]}") ;;
    --tutorial) packages+=("${tutorial[@]}") ;;
    --tests) packages+=("${tests[@]}") ;;
    --long-tests) packages+=("${long_tests[@]}") ;;
    --projects) packages+=("${projects[@]}") ;;
    *) packages+=("$word") ;;
  esac
done
if $only_list; then
  printf '%s\n' "${packages[@]}"
  exit 0
fi
if [ "${PREREQUISITES:-}" = installed ]; then exit 0; fi

# Print a cause, what to install by hand and how to continue, and exit.
unsupported() {
  local cause=$1
  shift
  echo "$cause Debian 12 and 13 are supported." >&2
  echo "To continue here, install Python 3.11 or later and this system's equivalents of these Debian packages:" >&2
  echo "  $*" >&2
  echo "Then run the same command with PREREQUISITES=installed, and PYTHON=PATH if python3 is older." >&2
  exit 1
}

is_new_enough() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 11))' &>/dev/null; }
is_installed() { [[ $(dpkg-query --show --showformat='${Status}' "$1" 2>/dev/null) == *"ok installed"* ]]; }
is_available() { [[ $(LC_ALL=C apt-cache policy "$1") =~ Candidate:\ [0-9] ]]; }

missing=()
for package in "${packages[@]}"; do is_installed "$package" || missing+=("$package"); done

if [ "${PREREQUISITES:-}" = optional ] && [ "$(id -u)" -ne 0 ]; then
  for python in "${PYTHON:-/usr/bin/python3}" python3; do
    if is_new_enough "$python"; then break; fi
  done
  if ! is_new_enough "$python" || ! "$python" -c 'import ensurepip' &>/dev/null; then
    echo "Python 3.11 or later with its venv module is missing. Install python3-venv, or set PYTHON=PATH." >&2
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
  echo "Run as root. Installing them with apt-get also works, but starts their services." >&2
  exit 1
fi

apt-get update -qq
available=()
unavailable=()
for package in "${missing[@]}"; do
  if is_available "$package"; then
    available+=("$package")
  elif [[ " ${split_from_docker[*]} " != *" $package "* ]]; then
    unavailable+=("$package")
  fi
done
if [ ${#unavailable[@]} -gt 0 ]; then
  unsupported "Nothing was installed: apt's sources lack ${unavailable[*]}." "${missing[@]}"
fi

# List the units that start at boot, which are linked from a target. systemd's own units are left out,
# because a machine that is later booted with it needs its console and its mounts.
wanted_at_boot() {
  find /etc/systemd/system -path '*.wants/*' -type l ! -name 'getty@*' ! -name remote-fs.target ! -name 'systemd-*' \
    -printf '%f\n' 2>/dev/null | sort -u
}

policy=/usr/sbin/policy-rc.d
own_policy='exit 101 # pyswarm installs packages'
before=$(wanted_at_boot)
finish() {
  local new
  mapfile -t new < <(comm -13 <(echo "$before") <(wanted_at_boot))
  [ ${#new[@]} -eq 0 ] || ./turn-off-services.sh "${new[@]}"
  # Also remove our policy if an interrupted run left it behind: it would keep every service from starting.
  if grep -qsF "$own_policy" "$policy"; then rm -f "$policy"; fi
}
trap finish EXIT
if [ ! -e "$policy" ]; then
  printf '#!/bin/sh\n%s\n' "$own_policy" > "$policy"
  chmod 755 "$policy"
fi
echo "Installing ${available[*]}"
export DEBIAN_FRONTEND=noninteractive
# Wait for dpkg's lock: a new machine is often still running its automatic updates.
apt-get install -y -qq --no-install-recommends -o DPkg::Lock::Timeout=300 "${available[@]}" >/dev/null
