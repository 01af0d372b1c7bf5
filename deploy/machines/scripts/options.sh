# SECONDS true|false [LIMIT]: set --stop-after and --auto-replace on a cloud machine.
# LIMIT becomes the cluster's --remove-down-nodes-after, but only at a switch, so that an administrator's value stays.
before=true
if grep -qiE '"auto_replace": *"false"' /etc/pyswarm/boot.json; then before=false; fi
if [ $# -eq 3 ] && [ "$before" != "$2" ]; then pyswarm update --remove-down-nodes-after "$3" > /dev/null; fi
exec /opt/pyswarm/bin/python3 -I -m pyswarm.deploy.boot.options "$1" "$2"
