# Stop the daemons of a lab host; its init process restarts them. A lab host also sees this machine's own
# files, so its root directory must be given explicitly.
exec python3 -P -m pyswarm.deploy.package.node stop --root "${PYSWARM_ROOT:?this is not a lab host}"
