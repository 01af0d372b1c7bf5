"""Observe a root rotation on a lab from outside: the nodes' disks, their containers and the managers' logs."""

from collections.abc import Iterator
from contextlib import contextmanager

from cryptography import x509
from lib.labs.cluster import Cluster

from pyswarm.common.rpc.tls import read_certificates

DOWN_MESSAGE = "node is down"
"""Logged by manager/core/dispatcher/serving/node_watch.py."""


@contextmanager
def without_disruption(cluster: Cluster) -> Iterator[None]:
    """Check that no container is restarted and no node is marked down."""

    def observe() -> tuple[dict[str, dict[str, int]], int]:
        return {host.name: cluster.containers(host) for host in cluster.up()}, count_in_logs(cluster, DOWN_MESSAGE)

    before = observe()
    assert any(before[0].values()), "no container runs, so none could be restarted"
    yield
    assert observe() == before
    cluster.until(lambda: all(node["Status"] == "Ready" for node in cluster.nodes()), "every node to be ready")


def count_in_logs(cluster: Cluster, text: str) -> int:
    """Return how often the managers, present and former, have logged `text`."""
    logs = [host.state / "var/log/pyswarm/pyswarm-manager.log" for host in cluster.lab.hosts.values()]
    return sum(log.read_text().count(text) for log in logs if log.exists())


def assert_only_root(cluster: Cluster, root_pem: str) -> None:
    """Check that every running node trusts this root alone, and has a certificate of it."""
    root = x509.load_pem_x509_certificate(root_pem.encode())
    for host in cluster.up():
        certificates = read_certificates(cluster.certificates(host.name))
        assert x509.load_pem_x509_certificates(certificates.root) == [root], host.name
        x509.load_pem_x509_certificate(certificates.certificate).verify_directly_issued_by(root)
