"""Docker's own clients on the manager of a project lab."""

import subprocess

from lib.labs.cluster import Cluster
from peers.docker_api import clients

from pyswarm.proto.paths import NodePaths

PROGRAMS = clients.PROGRAMS["29"].parent


def on_node(cluster: Cluster, program: str, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    """Run one of Docker's clients on m1, against pyswarm's socket."""
    host = cluster.lab.host("m1")
    variables = (f"DOCKER_HOST=unix://{NodePaths(host.state).docker_socket}", f"DOCKER_CONFIG={host.state}/docker")
    return host.run("env", *variables, str(PROGRAMS / program), *words, check=check)
