# Guard the Python that the installation in $home was built for: docs/decisions/199-distribution-upgrades.md.
#
#     check-python missing        a command cannot start: print the cause and the remedy
#     check-python before-dpkg    apt's hook: refuse a run that would take the node down as a side effect
#     check-python after-dpkg     apt's hook: warn if the distribution has moved on to a later Python

if [ ! -d "$home/lib" ]; then
  [ "$*" != missing ] || fail "cannot start: $home is missing, or this user may not read it."
  exit 0
fi
for site in "$home"/lib/python3.*; do built_for=${site##*/python}; done
default=$(readlink -f /usr/bin/python3 | sed -n 's|.*/python\(3\.[0-9][0-9]*\)$|\1|p')
is_default_newer() { [ -n "$default" ] && [ "${default#3.}" -gt "${built_for#3.}" ]; }
is_deb() { dpkg-query --search "$home/bin/pyswarmd" > /dev/null 2>&1; }

# Print how to move the node to this Python version.
remedy() {
  if is_deb; then
    # apt refuses to install a local file while a dependency is broken.
    if [ -x "$home/bin/python3" ]; then install='apt-get install'; else install='dpkg --install'; fi
    echo "Install the package for it: $install ./pyswarm_VERSION-py$1_$(dpkg --print-architecture).deb"
  elif [ -e "$home/uninstall" ]; then
    echo "Install the tarball for it: tar -xf pyswarm-VERSION-py$1-$(uname -m).tar.gz && pyswarm/install"
  else
    echo "Install pyswarm in a new virtual environment for it, and run: VENV/bin/python -m pyswarm.deploy.package.link"
  fi
}

log_remedy() {
  log "this machine's Python is $default. $(remedy "$default")"
  log "use this version of pyswarm or a later one; \`make package\` builds it. Containers keep running, and all data is kept."
}

missing() {
  log "cannot start: it was installed for Python $built_for, which is gone, as after an upgrade of the distribution."
  if is_default_newer; then log_remedy; else log "install python$built_for again. The node's data is intact."; fi
  exit 78 # EX_CONFIG, which pyswarmd.service checks for
}

# apt writes its settings, an empty line, and then for each package: name, old version, direction, new version, action.
before_dpkg() {
  plan=$(cat)
  removed=$(printf '%s\n' "$plan" | sed -n '1,/^$/d; s/ .* \*\*REMOVE\*\*$//p')
  if printf '%s\n' "$removed" | grep -qx pyswarm && is_deb; then
    if printf '%s\n' "$plan" | grep -qi '^CommandLine::AsString=.*pyswarm'; then return; fi
    log "refusing to let apt remove pyswarm, which the command does not name: that would stop all containers."
    uninstall='apt-get remove pyswarm'
  elif printf '%s\n' "$removed" | grep -qxE "(lib)?python$built_for(-minimal|-stdlib)?" && ! is_deb; then
    log "refusing to let apt remove Python $built_for: the node in $home runs on it."
    if [ -e "$home/uninstall" ]; then uninstall=$home/uninstall; else uninstall="rm $apt_config"; fi
  else
    return 0
  fi
  if is_default_newer; then
    log_remedy
  else
    log "if you are upgrading the distribution, first install its Python, 3.X. $(remedy 3.X)"
  fi
  fail "nothing was changed. If the node is no longer needed, first run: $uninstall"
}

after_dpkg() {
  if [ ! -x "$home/bin/python3" ]; then
    missing
  elif is_default_newer; then
    log "the node keeps running on Python $built_for, which may no longer get security updates."
    log_remedy
  fi
}

case "$*" in
  missing) missing ;;
  before-dpkg) before_dpkg ;;
  after-dpkg) after_dpkg ;;
  *) fail "usage: $0 missing|before-dpkg|after-dpkg" ;;
esac
