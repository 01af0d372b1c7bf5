# The steps that all kinds of installation share. shell_scripts.py sets $home, $previous_release and
# $too_old, and prepends them to each script.

linked=/usr/local/lib/pyswarm
apt_config=/etc/apt/apt.conf.d/50pyswarm
needrestart_config=/etc/needrestart/conf.d/pyswarm.conf
dnf_config=/etc/dnf/protected.d/pyswarm.conf
state=/var/lib/pyswarm
config=/etc/pyswarm/config.toml
backups=/var/backups/pyswarm
docker_socket=/run/pyswarm/docker.sock
units='pyswarmd.service pyswarm-containers.service pyswarm-cgroup.service pyswarm-metrics.service'
# These scripts always act on the machine's own node, whatever the caller's environment selects.
unset PYSWARM_ROOT PYSWARM_HOST PYSWARM_CREDENTIALS PYTHONPATH PYTHONHOME
export PYSWARM_CONTEXT=default

log() { echo "pyswarm: $*" >&2; }
fail() { log "$@"; exit 1; }
systemd_runs() { [ -d /run/systemd/system ]; }
has_systemd() { command -v systemctl > /dev/null; }
is_deb() { dpkg-query --search "$home/bin/pyswarmd" > /dev/null 2>&1; }
node() { "$home/bin/python3" -I -m pyswarm.deploy.package.node "$1"; }

# Fail if a node that is older than the previous release still works with its managers. In a cold upgrade, no manager
# answers, or the upgraded ones have refused that node. A single node has no peer to consider.
refuse_unsupported_upgrade() {
  releases=$(ready_releases 2> /dev/null) || return 0
  oldest=$(printf '%s\n' "$previous_release" $releases | sort --version-sort | head -n 1)
  [ "$oldest" = "$previous_release" ] || fail "nothing was changed: $too_old"
}

# Docker's API is the only way in which the workers of all releases can list the nodes. The new files are not there yet.
ready_releases() {
  PATH=$home/bin:$PATH python3 -I - "$docker_socket" << 'PYTHON'
import http.client, json, socket, sys

api = http.client.HTTPConnection("localhost")
api.sock = socket.socket(socket.AF_UNIX)
api.sock.settimeout(20)
api.sock.connect(sys.argv[1])
api.request("GET", "/nodes")
nodes = json.load(api.getresponse())
for node in nodes if len(nodes) > 1 else ():
    if node["Status"]["State"] == "ready":
        print(*node["Description"]["Engine"]["EngineVersion"].split(".")[:2], sep=".")
PYTHON
}

# An installation from a clone has links and units that would hide the installed ones.
replace_source_installation() {
  for link in /usr/local/bin/pyswarm*; do
    case $(readlink "$link" || true) in
      */bin/pyswarm*) rm "$link" ;;
      *) [ ! -e "$link" ] || log "$link was not installed by pyswarm, and may hide the installed command. Remove it." ;;
    esac
  done
  rm -rf "$linked"
  for unit in $units; do
    # Skip units that the administrator has masked with a link to /dev/null.
    [ -f "/etc/systemd/system/$unit" ] || continue
    mkdir -p "$backups"
    mv --backup=numbered "/etc/systemd/system/$unit" "$backups/"
    rm -f /etc/systemd/system/*.wants/"$unit"
    log "the earlier $unit is now in $backups. If you had changed it: systemctl edit $unit"
  done
  "$home/share/turn-off-services.sh" || true
}

# Install the settings for the system's package tools from this directory. needrestart may be installed later.
install_hooks() {
  if [ -d "${apt_config%/*}" ]; then install -m 644 "$1/apt.conf" "$apt_config"; fi
  # dnf would remove libnftables together with firewalld, which usually brought it.
  if [ -d "${dnf_config%/*}" ]; then echo nftables > "$dnf_config"; fi
  install -D -m 644 "$1/needrestart.conf" "$needrestart_config"
}

# Print the packages that apt is about to remove. It gives a hook its settings, an empty line, and then for each
# package: name, old version, direction, new version, action.
removed_by() { printf '%s\n' "$1" | sed -n '1,/^$/d; s/ .* \*\*REMOVE\*\*$//p'; }

# Administrators add boto3 for Route 53. Without this warning they would miss it only when a certificate is due.
warn_of_lost_boto3() {
  if ls -d "$1"/lib/python3.*/site-packages/boto3 > /dev/null 2>&1 && ! "$home/bin/python3" -I -c 'import boto3' 2> /dev/null; then
    log "the new Python lacks boto3, which DNS challenges with Route 53 need. Run: pip --python $home/bin/python3 install boto3"
  fi
}

enable_at_boot() {
  if has_systemd && [ "$(systemctl is-enabled pyswarmd.service 2> /dev/null)" != masked ]; then
    systemctl --quiet enable pyswarmd.service
  fi
}

# Restart the daemons from the new files; containers keep running. With `first`, start them even if they were stopped.
restart() {
  if systemd_runs; then systemctl daemon-reload; fi
  if [ -x /usr/sbin/policy-rc.d ] && { /usr/sbin/policy-rc.d pyswarmd restart; [ $? -eq 101 ]; }; then
    log "policy-rc.d forbids starting daemons. Running ones can fail, as their libraries were replaced. Run: systemctl restart pyswarmd"
  elif ! systemd_runs; then
    if node stop; then node start || did_not_start; fi
  elif is_under_systemd; then
    systemctl restart pyswarmd.service || did_not_start
  elif node stop || [ "$1" = first ]; then
    systemctl start pyswarmd.service || did_not_start
  fi
}

is_under_systemd() {
  case $(systemctl is-active pyswarmd.service) in active | activating | reloading) ;; *) return 1 ;; esac
}

# Only warn: the files are in place, and failing would keep apt from installing anything else.
did_not_start() { log "pyswarmd is installed but failed to start. See: pyswarmd --validate; journalctl -u pyswarmd"; }

# Containers would be left unmanaged, so stop them as in a shutdown.
stop_everything() {
  if [ -d /run/pyswarm ]; then
    [ -e "$state/node.json" ] && log "unless you install pyswarm again, remove this node on a manager with: pyswarm node rm"
    "$home/bin/pyswarm-runtime" --end-containers 60 || log "some containers may still be running. A reboot stops them."
  fi
  if systemd_runs && is_under_systemd; then systemctl stop pyswarmd.service; fi
  node stop || true
  node clear || log "some of the node's links and rules may be left. A reboot removes them."
  rm -rf "$state/code"
}

# Call this after the unit files are deleted: until then, two of the units refuse to be stopped.
unload_units() {
  # Remove the links before the reload: systemd keeps listing a unit as long as a link refers to it.
  rm -f /etc/systemd/system/*.wants/pyswarmd.service /etc/systemd/system/*.wants/pyswarm-metrics.service
  if systemd_runs; then
    systemctl daemon-reload
    for unit in $units; do
      if systemctl --quiet is-active "$unit"; then systemctl stop "$unit" 2> /dev/null || true; fi
      systemctl reset-failed "$unit" 2> /dev/null || true
    done
  fi
  if [ "$(readlink /run/docker.sock || true)" = "$docker_socket" ]; then rm /run/docker.sock; fi
  if is_unmounted /run/pyswarm; then rm -rf /run/pyswarm; fi
}

mounts_below() { findmnt --raw --noheadings --output TARGET | while read -r mount; do
  mount=$(/usr/bin/printf %b "$mount") # findmnt writes a blank as \x20
  case $mount in "$1"/*) printf '%s\n' "$mount" ;; esac
done; }

# A mount below a directory may hold user data or a network share. Never delete through it.
is_unmounted() {
  mounts_below "$1" | sort -r | while read -r mount; do umount --lazy "$mount" || true; done
  [ -z "$(mounts_below "$1")" ] || { log "$1 stays, as something is mounted below it. See: findmnt"; return 1; }
}

# Delete everything in a directory except the named entries, then the directory if it is empty and not a mount point.
remove_all_except() {
  [ -d "$1" ] || return 0
  find "$1/" -mindepth 1 -maxdepth 1 ! -name "$2" ! -name "${3:-}" ! -name "${4:-}" ! -name "${5:-}" \
    -exec rm -rf --one-file-system {} +
  rmdir "$1" 2> /dev/null || true
}

# A data root elsewhere may be the top of a disk that has other uses too, so delete only the runtime's own entries.
purge_data_root() {
  [ -f "$1/lock" ] || { log "the data root $1 was not purged: its disk is not mounted, or it has only volumes"; return 0; }
  for entry in "$1"/build "$1"/containers "$1"/content "$1"/init-layers "$1"/layers "$1"/no-layers "$1"/recipes \
    "$1"/restic-cache "$1"/seccomp "$1"/steps "$1"/load-???????? "$1"/images.json* "$1"/origins.json* "$1"/lock; do
    if is_unmounted "$entry"; then rm -rf --one-file-system "$entry"; fi
  done
  rmdir "$1" 2> /dev/null || true
}

# Delete what the node has stored: keys, the cluster's state, images, containers, logs. Volumes and their copies are kept.
purge() {
  if [ -d "$state" ]; then
    stored=$(realpath "$state")
    # With `data-root`, this is a link to a directory elsewhere.
    data=$(realpath -m "$stored/runtime")
    volumes=$data/volumes
    # Unmount the daemons' leftover mounts. Mounts at $data or $volumes are the administrator's, and hold volumes.
    mounts_below "$stored" | sort -r | while read -r mount; do
      case $mount in "$data" | "$volumes" | "$volumes"/*) ;; *) umount --lazy "$mount" ;; esac
    done || fail "$state stays, as something is mounted below it. Unmount it, and purge again."
    if [ -d "$volumes" ]; then
      case $data in "$stored"/*) to_delete=$state ;; *) to_delete="$volumes $state" ;; esac
      rmdir "$volumes" 2> /dev/null || log "volumes stay in $volumes. To delete their data: rm -r $to_delete"
    fi
    if [ -d "$data/volume-copies" ]; then
      rmdir "$data/volume-copies" 2> /dev/null || log "retained copies of volumes stay in $data/volume-copies"
    fi
    if [ -f "$data/pool.img" ]; then log "cluster volumes stay in $data/pool.img"; fi
    if [ -d "$data/devices" ]; then
      rm -f "$data/devices/handler"
      rmdir "$data/devices" 2> /dev/null || log "volumes with a synchronous standby stay in $data/devices"
    fi
    case $data in
      "$stored"/*) remove_all_except "$data" volumes volume-copies pool.img devices ;;
      *) purge_data_root "$data" ;;
    esac
    if [ -L "$stored/runtime" ] && [ ! -d "$volumes" ] && [ ! -f "$data/pool.img" ] && [ ! -d "$data/devices" ]; then
      rm "$stored/runtime"
    fi
    remove_all_except "$stored" runtime
  fi
  remove_all_except /var/log/pyswarm ''
  # Registry logins belong to the node. Certificates and keys there belong to the administrator, and are kept.
  rm -f "$config" "$config".dpkg-* "$config.before" /etc/pyswarm/registries.json
  rmdir /etc/pyswarm 2> /dev/null || true
}
