# [HOST...]: set the registries that a cloud machine pulls from with its identity.
python=/opt/pyswarm/bin/python3
if "$python" -I -c 'import pyswarm.deploy.boot.registries' 2> /dev/null; then
    exec "$python" -I -m pyswarm.deploy.boot.registries "$@"
fi
[ $# -eq 0 ] || fail "its package is too old for --registry; install a newer one with \`pyswarm deploy upgrade\`"
