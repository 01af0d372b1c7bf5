#!/usr/bin/env bash
# Prepare this machine for one user's labs without root.
#
#     prepare-machine.sh --check     as that user: print nothing if all is ready, or else list what is missing and exit with 1
#     prepare-machine.sh USER        as root: add what is missing, and say what changes
#
# Apart from packages, every change applies to that user only. No protection is turned off for the whole machine.
# This is a shell script because `make lab` runs it before Python's virtual environment exists.
#
# No kernel module but tun needs root: the kernel loads the others on demand, also for a user namespace.
set -euo pipefail
export PATH=$PATH:/usr/sbin:/sbin

script=$(realpath "$0")
deploy=${script%/*/*}
cgroups=/sys/fs/cgroup
tun=/dev/net/tun
id_files=(/etc/subuid /etc/subgid)
id_count=65536
v1_controllers=(cpu cpuacct cpuset memory pids freezer blkio)
v2_controllers=(cpu memory pids)
programs=(busybox haproxy ip newgidmap newuidmap nsenter slirp4netns unshare)

main() {
  if [ $# -ne 1 ] || [[ $1 == -* && $1 != --check ]]; then
    fail "Usage: $0 --check, as the user; or sudo $0 USER"
  fi

  if [ "$1" = --check ]; then
    select_user "$EUID"
    check
  else
    select_user "$1"
    [ "$EUID" -eq 0 ] || fail "Only root can prepare this machine. Run: $admin_command"
    [ "$uid" -ne 0 ] || fail "Name the ordinary user who will run labs: root needs no preparation."
    prepare
  fi
}

select_user() {
  local entry
  entry=$(getent passwd "$1") || fail "This machine has no user $1."
  IFS=: read -r user _ uid gid _ <<< "$entry"

  admin_command="sudo $(printf '%q %q' "$script" "$user")"
  user_service=user@$uid.service
  own_unshare=/usr/local/libexec/pyswarm-lab/$uid/unshare # the lab uses it if it exists
  profile=/etc/apparmor.d/pyswarm-lab-$uid
}

check() {
  local missing advice
  refuse_unsuitable_machine
  missing=$(list_missing)
  advice=$(advise_on_programs; advise_on_ids; advise_on_session)
  [ -n "$missing$advice" ] || return 0

  # A lab also runs without the device, so that alone is no reason to stop.
  if [ -n "$missing" ] && lacks_tun; then missing+=$'\n'"access to $tun, for the lab's uplink"; fi

  {
    echo "This machine is not ready for a lab without root."
    if [ -n "$missing" ]; then
      echo "The user $user lacks:"
      sed 's/^/  - /' <<< "$missing"
      echo "An administrator can add all of that with one command:"
      echo "  $admin_command"
    fi
    [ -z "$advice" ] || echo "$advice"
  } >&2
  exit 1
}

list_missing() {
  local packages controllers file
  packages=$(missing_packages)
  [ -z "$packages" ] || echo "the packages ${packages//$'\n'/ }"

  for file in "${id_files[@]}"; do
    if lacks_ids "$file"; then echo "$id_count subordinate IDs in $file"; fi
  done

  controllers=$(missing_controllers)
  [ -z "$controllers" ] || echo "delegated cgroups for ${controllers//$'\n'/ }"

  if lacks_profile; then echo "an AppArmor profile that allows user namespaces"; fi
}

prepare() {
  local file advice
  refuse_unsuitable_machine
  umask 022
  is_changed=false

  if [ -n "$(missing_packages)" ]; then add_packages; fi
  for file in "${id_files[@]}"; do
    if lacks_ids "$file"; then add_ids "$file"; fi
  done
  if [ -n "$(missing_controllers)" ]; then
    if has_cgroup_v2; then delegate_with_systemd; else delegate_v1_cgroups; fi
  fi
  if lacks_profile; then add_profile; fi
  if lacks_tun; then add_tun; fi

  advice=$(list_missing | sed 's/^/Still missing: /'; advise_on_programs; advise_on_ids)
  [ -z "$advice" ] || fail "$advice"
  $is_changed || echo "Nothing was changed."
  echo "This machine is ready for the labs of $user."
}

refuse_unsuitable_machine() {
  local cause lab_with_root="sudo pyswarm lab up"
  if is_clone; then lab_with_root="sudo make lab"; fi

  if [ "$(setting user/max_user_namespaces)" = 0 ]; then
    cause="user namespaces are turned off (user.max_user_namespaces=0)"
  elif [ "$(setting kernel/unprivileged_userns_clone)" = 0 ]; then
    cause="user namespaces are turned off (kernel.unprivileged_userns_clone=0)"
  elif ! apparmor_restricts_namespaces && command -v unshare > /dev/null && ! creates_namespaces unshare; then
    cause="the kernel refuses to create a user namespace, as it does in most containers"
  elif command -v unshare > /dev/null && [[ $(unshare --help) != *--map-auto* ]]; then
    cause="its unshare lacks --map-auto, which came with util-linux 2.38"
  elif has_cgroup_v2 && ! has_systemd; then
    cause="it has cgroup v2, but no systemd to delegate cgroups to a user"
  else
    return 0
  fi
  fail "This machine cannot run a lab without root: $cause."$'\n'"Start a lab with root instead: $lab_with_root"
}

# --- packages

# A clone is built on this machine. An installed pyswarm has brought what a node needs.
needed_packages() {
  echo --lab uidmap
  if is_clone; then echo --node; fi
  if has_cgroup_v2; then echo libpam-systemd; fi # starts the user's systemd instance at login
}

missing_packages() {
  if uses_apt; then "$deploy/install-prerequisites.sh" --missing $(needed_packages); fi
}

add_packages() {
  "$deploy/install-prerequisites.sh" $(needed_packages) $(if is_clone; then echo --tutorial; fi)
  is_changed=true
}

advise_on_programs() {
  local program absent=()
  if uses_apt; then return; fi

  for program in "${programs[@]}"; do
    command -v "$program" > /dev/null || absent+=("$program")
  done
  if ! command -v docker-registry registry > /dev/null; then
    absent+=("registry (the package docker-distribution in Fedora)")
  fi
  [ ${#absent[@]} -eq 0 ] || echo "Install these programs with this system's package manager: ${absent[*]}"
}

# --- subordinate IDs, for the users in images

# A lab maps only the user's first range.
first_range_size() {
  local owner count
  [ -e "$1" ] || return 0
  while IFS=: read -r owner _ count || [ -n "$owner" ]; do
    if [[ $owner == "$user" || $owner == "$uid" ]]; then echo "$count" && return; fi
  done < "$1"
}

lacks_ids() { [ -z "$(first_range_size "$1")" ]; }

# An existing range is left to the administrator, because files may belong to its IDs.
advise_on_ids() {
  local file size
  for file in "${id_files[@]}"; do
    size=$(first_range_size "$file")
    if [ "${size:-$id_count}" -lt $id_count ]; then
      echo "The first range of $user in $file has $size IDs. An administrator must enlarge it to $id_count."
    fi
  done
}

# The file is written directly, because usermod refuses users who come from a directory service.
add_ids() {
  local file=$1 first
  touch "$file"
  first=$(first_free_id "$file")
  [ -z "$(tail -c 1 "$file")" ] || echo >> "$file"
  echo "$user:$first:$id_count" >> "$file"
  changed "Added $user:$first:$id_count to $file."
}

# Print the start of the lowest range from 100000 on that has no ID of another range, a user or a group.
first_free_id() {
  local first=100000 start count
  while read -r start count; do
    if ((start < first + id_count && start + count > first)); then first=$((start + count)); fi
  done < <(used_ids "$1" | sort -n)
  echo $first
}

used_ids() {
  grep -E '^[^#:]+:[0-9]+:[0-9]+$' "$1" | cut -d: -f2,3 | tr : ' ' || [ $? -eq 1 ] # no range yet
  { getent passwd; getent group; echo "::$uid"; echo "::$gid"; } | cut -d: -f3 | sed 's/$/ 1/'
}

# --- cgroups

missing_controllers() {
  local controller folder delegated
  if has_cgroup_v2; then
    delegated=$(delegated_v2_controllers)
    for controller in "${v2_controllers[@]}"; do
      [[ " $delegated " == *" $controller "* ]] || echo "$controller"
    done
  else
    for controller in "${v1_controllers[@]}"; do
      folder=$cgroups/$controller/pyswarm-lab-$uid
      if [ -d "$cgroups/$controller" ] && [ "$(stat -c %u "$folder" 2> /dev/null)" != "$uid" ]; then echo "$controller"; fi
    done
  fi
}

delegated_v2_controllers() {
  if user_instance_runs; then
    cat "$(user_cgroup)/cgroup.controllers"
  else
    systemctl show --property DelegateControllers --value "$user_service"
  fi
}

delegate_with_systemd() {
  local drop_in=/etc/systemd/system/$user_service.d/pyswarm-lab.conf
  mkdir -p "${drop_in%/*}"
  printf '[Service]\nDelegate=%s\n' "${v2_controllers[*]}" > "$drop_in"
  systemctl daemon-reload
  # The user's instance reads its controllers only when it starts. Its services keep running.
  if user_instance_runs; then as_user env XDG_RUNTIME_DIR="/run/user/$uid" systemctl --user daemon-reexec; fi
  changed "Delegated the cgroup controllers ${v2_controllers[*]} to $user, in $drop_in."
}

delegate_v1_cgroups() {
  local controller folder file
  for controller in $(missing_controllers); do
    folder=$cgroups/$controller/pyswarm-lab-$uid
    mkdir -p "$folder"
    if [ "$controller" = cpuset ]; then # a new cpuset is empty, and accepts no process
      for file in cpuset.cpus cpuset.mems; do cat "$cgroups/cpuset/$file" > "$folder/$file"; done
    fi
    chown -R "$uid:$gid" "$folder"
  done
  changed "Gave $user the cgroups $cgroups/*/pyswarm-lab-$uid. They last until the next boot; then run this command again."
}

advise_on_session() {
  if has_cgroup_v2 && ! user_instance_runs; then
    echo "The systemd instance of $user, which gives a lab its cgroups, does not run. A login starts it, but su and sudo do not."
    echo "Log in as $user on a console or with ssh."
  fi
}

user_cgroup() { echo "$cgroups/user.slice/user-$uid.slice/$user_service"; }
user_instance_runs() { [ -d "$(user_cgroup)" ]; }

# --- AppArmor: Ubuntu gives a user namespace its capabilities only if the program that creates it has a profile

lacks_profile() {
  apparmor_restricts_namespaces && ! { [ -e "$profile" ] && creates_namespaces "$own_unshare"; }
}

# A profile for /usr/bin/unshare would lift the restriction for every user.
add_profile() {
  install -D -o "$uid" -g "$gid" -m 500 "$(command -v unshare)" "$own_unshare"
  cat > "$profile" << EOF
# Lets $user create the user namespaces of pyswarm's labs.
abi <abi/4.0>,
include <tunables/global>

profile pyswarm-lab-$uid $own_unshare flags=(unconfined) {
  userns,
}
EOF
  apparmor_parser --replace "$profile"
  changed "Copied unshare to $own_unshare, which only $user can run, and allowed it user namespaces in $profile."
}

apparmor_restricts_namespaces() { [ "$(setting kernel/apparmor_restrict_unprivileged_userns)" = 1 ]; }
creates_namespaces() { as_user "$1" --user --map-root-user --net true 2> /dev/null; }

# --- the uplink's device, which udev normally opens to all users

# The shell's own test asks the kernel. The program of that name from uutils ignores access control lists.
lacks_tun() { ! as_user "$BASH" -c "[ -r $tun ] && [ -w $tun ]"; }

add_tun() {
  if [ ! -e $tun ] && modprobe tun 2> /dev/null; then
    if has_systemd; then udevadm settle; fi
    changed "Loaded the kernel module tun."
  fi
  lacks_tun || return 0

  if [ -e $tun ] && uses_apt; then "$deploy/install-prerequisites.sh" acl; fi
  if setfacl --modify "user:$uid:rw" $tun 2> /dev/null; then
    changed "Gave $user access to $tun, until the next boot."
  else
    echo "Could not give $user access to $tun, so their labs will reach nothing outside this machine." >&2
  fi
}

# --- this machine

is_clone() { [ -e "$deploy/../Makefile" ]; }
uses_apt() { [ "${PREREQUISITES:-}" != installed ] && command -v apt-get > /dev/null; }
has_cgroup_v2() { [ -e $cgroups/cgroup.controllers ]; }
has_systemd() { [ -d /run/systemd/system ]; }
setting() { [ ! -r "/proc/sys/$1" ] || cat "/proc/sys/$1"; }

as_user() {
  if [ "$EUID" -eq "$uid" ]; then "$@"; else setpriv --reuid "$uid" --regid "$gid" --init-groups "$@"; fi
}

changed() {
  echo "$1"
  is_changed=true
}

fail() {
  echo "$1" >&2
  exit 1
}

main "$@"
