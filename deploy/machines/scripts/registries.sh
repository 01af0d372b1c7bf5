# [HOST...]: set the registries that a cloud machine pulls from with its identity.
python=/opt/pyswarm/bin/python3
exec "$python" -I -m pyswarm.deploy.boot.registries "$@"
