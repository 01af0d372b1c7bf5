# Stop all containers and remove /opt/pyswarm. --purge also deletes the node's state, except volumes.

case "$*" in '' | --purge) ;; *) fail "usage: $0 [--purge]" ;; esac
[ "$(id -u)" -eq 0 ] || fail "uninstalling needs root. Run it again with sudo."
if is_deb; then
  fail "the Debian package is installed. Remove it with apt-get remove pyswarm."
fi
if [ -e "$home/uninstall" ]; then
  stop_everything
  find /usr/local/bin /usr/bin -maxdepth 1 -lname "$home/bin/*" -delete
  for unit in $units; do rm -f "/usr/local/lib/systemd/system/$unit"; done
  rmdir /usr/local/lib/systemd/system /usr/local/lib/systemd 2> /dev/null || true
  rm -rf "$home" "$apt_config" "$dnf_config" "$needrestart_config"
  [ -e /etc/needrestart/needrestart.conf ] || rmdir /etc/needrestart/conf.d /etc/needrestart 2> /dev/null || true
  unload_units
elif [ -e /usr/local/bin/pyswarmd ] || [ -S /run/pyswarm/pyswarmd.sock ]; then
  fail "this machine's pyswarm is not from a tarball. docs/reference/installing.md says how to remove it."
fi
if [ "$*" = --purge ]; then purge; fi
