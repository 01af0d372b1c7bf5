# Preamble of every script here. They run as root, in any POSIX shell.
set -eu
umask 022
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin
root=${PYSWARM_ROOT:-}
# Marker files. They are outside the node's directory, which a purge deletes, so that an interrupted `down` can resume.
marks=$root/var/lib/pyswarm-deploy
has_deb() { dpkg-query --search /opt/pyswarm/bin/pyswarmd > /dev/null 2>&1; }
fail() { echo "$*" >&2; exit 1; }
