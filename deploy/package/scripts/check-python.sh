# Guard the system's Python for the virtual environment in $home: docs/contributing/decisions/distribution-upgrades.md.
#
#     check-python missing        a command cannot start: print the cause and the remedy
#     check-python before-dpkg    apt's hook: refuse to remove that Python

if [ ! -d "$home/lib" ]; then
  [ "$*" != missing ] || fail "cannot start: $home is missing, or this user may not read it."
  exit 0
fi
for site in "$home"/lib/python3.*; do python=${site##*/}; done

log_remedy() {
  log "install pyswarm's Debian package or tarball, which has its own Python. Containers keep running, and all data is kept."
  log "or install pyswarm in a new virtual environment, and run: VENV/bin/python -P -m pyswarm.deploy.package.link"
}

case "$*" in
  missing)
    log "cannot start: it was installed for $python, which is gone, as after an upgrade of the distribution."
    log_remedy
    log "if apt reports unmet dependencies, install the package with: dpkg --install FILE"
    exit 78 # EX_CONFIG, which pyswarmd.service checks for
    ;;
  before-dpkg)
    removed_by "$(cat)" | grep -qxE "(lib)?$python(-minimal|-stdlib)?" || exit 0
    log "refusing to let apt remove $python: the node in $home runs on it."
    log_remedy
    fail "nothing was changed. If the node is no longer needed, first run: rm $apt_config"
    ;;
  *) fail "usage: $0 missing|before-dpkg" ;;
esac
