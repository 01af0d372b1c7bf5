#!/usr/bin/env bash
# Disable services that came with packages installed for pyswarm. They stay off unless an administrator re-enables them.
#
#     deploy/turn-off-services.sh UNIT...     disable these units
#     deploy/turn-off-services.sh             disable the registry that release 7de8cba installed, if it is unused
#
# That release installed the lab's packages on nodes too. One of them, docker-registry, opens port 5000 to the whole network
# from the next boot on. apt's history shows whether that release installed it: its command lists user-mode-linux after
# the registry. A registry that has data, or settings made by its administrator, is left alone.
set -euo pipefail

sudo=
if [ -n "${SUDO_USER:-}" ] || [ "$(id -u)" -ne 0 ]; then sudo="sudo "; fi # for the commands that it advises
turned_off=/var/lib/pyswarm/services-turned-off # one per line; a service that is re-enabled later is left alone

turn_off() {
  local enable_again="${sudo}systemctl enable --now $*"
  if command -v systemctl >/dev/null; then
    systemctl --quiet disable "$@"
    if [ -d /run/systemd/system ]; then systemctl --quiet stop "$@"; fi
  else
    for unit in "$@"; do turn_off_without_systemd "$unit"; done
    enable_again="${sudo}update-rc.d NAME enable && ${sudo}service NAME start"
  fi
  mkdir -p "$(dirname "$turned_off")"
  printf '%s\n' "$@" >> "$turned_off"
  echo "Turned off, as pyswarm does not need it: $*" >&2
  echo "To enable it again: $enable_again" >&2
}

turn_off_without_systemd() {
  local name=${1%.service}
  # Packages enable their units even where systemd is absent, and these would start once it is installed.
  find /etc/systemd/system -path '*.wants/*' -type l -name "$1" -delete
  [ -x "/etc/init.d/$name" ] || return 0
  update-rc.d "$name" disable
  # Some init scripts fail to stop a daemon that is not running.
  if service "$name" status >/dev/null 2>&1; then service "$name" stop; fi
}

if [ $# -gt 0 ]; then
  turn_off "$@"
  exit 0
fi

unit=docker-registry.service
[ -L "/etc/systemd/system/multi-user.target.wants/$unit" ] || exit 0
if grep -qsxF "$unit" "$turned_off"; then exit 0; fi
by_release='^Commandline: apt-get install -y -qq --no-install-recommends .*docker-registry .*user-mode-linux'
shopt -s nullglob
histories=(/var/log/apt/history.log*)
if [ ${#histories[@]} -eq 0 ] || ! zgrep -q "$by_release" "${histories[@]}"; then exit 0; fi

advice="If you do not need it: ${sudo}systemctl disable --now $unit"
if [ -n "$(ls -A /var/lib/docker-registry 2>/dev/null)" ] || compgen -G "/etc/systemd/system/$unit*" >/dev/null ||
  [[ $(dpkg --verify docker-registry) == *" c /"* ]]; then
  echo "A registry that came with pyswarm is open to the whole network on port 5000. It is in use, so it stays on." >&2
  echo "$advice" >&2
elif [ "$(id -u)" -ne 0 ]; then
  echo "A registry that came with pyswarm is open to the whole network on port 5000. $advice" >&2
else
  turn_off "$unit"
  echo "It offered a registry to the whole network on port 5000. To remove its package: ${sudo}apt-get purge docker-registry" >&2
fi
