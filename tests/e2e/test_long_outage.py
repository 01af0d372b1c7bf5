"""A cluster that was powered off until its certificates expired."""

from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.labs.host_faults import advance_clock_at_boot
from lib.labs.startup import formed_lab

pytestmark = pytest.mark.thorough


def test_recovers_from_expired_certificates_even_with_one_manager_left(disk_path: Path):
    """All are away for 120 days; after 240 more only the first manager and the worker come back."""
    with formed_lab(managers=2, workers=1, labs=disk_path) as lab:
        cluster = Cluster(lab)
        for days, back in ((120, ("m1", "m2", "w1")), (360, ("m1", "w1"))):
            for name in lab.hosts:
                lab.kill(name)
            for name in back:
                advance_clock_at_boot(lab.host(name), days=days)
                lab.boot(name)
            if "m2" not in back:
                cluster.until(lambda: "none is known" in cluster.pyswarm("info", on="m1"), "m1 to run without m2")
                cluster.pyswarm("init", "--force-new-cluster", on="m1")
            cluster.until(lambda back=back: _ready(cluster) == set(back), f"{back} to be ready")


def _ready(cluster: Cluster) -> set[str]:
    return {node["Hostname"] for node in cluster.nodes() if node["Status"] == "Ready"}
