"""Parse the keys of a Compose file that describe one container: a service's main container, or a companion.

container.py    the keys that all containers have
companions.py   `pre_start` and `sidecars`, and what a step inherits from its service
health.py, host_settings.py, mounts.py, privileges.py, variables.py   one group of keys each
label_placeholders.py   a service's own labels in a container's environment, hostname and mounts
"""
