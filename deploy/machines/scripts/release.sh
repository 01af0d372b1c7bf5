# OWNER: remove the machine from its cluster, and delete what that deployment installed.
[ "$(cat "$marks/owner" 2> /dev/null)" = "$1" ] || exit 0
exec 9< "$marks"
flock 9
config=/etc/pyswarm/config.toml
undo() {
  if [ -e "$marks/had-pyswarm" ]; then
    [ -e /var/lib/pyswarm/node.json ] || return 0
    /opt/pyswarm/bin/python3 -I -m pyswarm.deploy.package.node start && pyswarm leave --force
    return
  fi
  if [ -e "$marks/had-config" ] && [ -e "$config" ]; then cp -p "$config" "$marks/config.toml" || return; fi
  if [ -e /opt/pyswarm/uninstall ]; then
    /opt/pyswarm/uninstall --purge || return
  elif dpkg-query --status pyswarm > /dev/null 2>&1; then
    DEBIAN_FRONTEND=noninteractive apt-get purge -y -qq -o DPkg::Lock::Timeout=300 pyswarm || return
  fi
  if [ -e "$marks/config.toml" ]; then mkdir -p /etc/pyswarm && cp -p "$marks/config.toml" "$config"; fi
}
undo < /dev/null > "$marks/log" 2>&1 9<&- || fail "$(tail -n 12 "$marks/log")"
if [ -e "$marks/had-pyswarm" ]; then
  echo "note=pyswarm was installed before this deployment, and is kept"
elif [ -d /var/lib/pyswarm/runtime/volumes ]; then
  echo "note=volumes stay in /var/lib/pyswarm/runtime/volumes"
fi
rm -rf "$marks"
