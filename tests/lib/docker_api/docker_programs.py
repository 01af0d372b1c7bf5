"""The installed Docker daemon, Debian's or Docker CE's, and how to start one that leaves the user's alone."""

from pathlib import Path

DOCKERD = "/usr/sbin/dockerd" if Path("/usr/sbin/dockerd").exists() else "/usr/bin/dockerd"

_HIDE_THE_USERS = """
for folder in /etc/docker /run/docker /run/containerd; do mkdir -p $folder; mount -t tmpfs hidden $folder; done
exec "$@"
"""
ISOLATED_DOCKERD = ("sh", "-ec", _HIDE_THE_USERS, "sh", DOCKERD, "--exec-opt=native.cgroupdriver=cgroupfs")
"""A dockerd that sees neither the machine's daemon.json nor its containerd.

Run it in mount and network namespaces of its own: with `--bridge=none`, dockerd deletes the link docker0. Its default
driver under systemd with cgroup v2 would refuse a cgroup parent that is not a slice.
"""
