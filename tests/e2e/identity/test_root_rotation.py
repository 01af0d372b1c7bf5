"""One rotation of the root CA while a service runs. test_root_rotation_scenarios.py has the long scenarios."""

import pytest
from lib.labs.cluster import Cluster
from lib.pki.rotation_lab import assert_only_root, without_disruption

pytestmark = pytest.mark.journey("root rotation")


def test_a_rotation_replaces_every_certificate_and_restarts_nothing(web: Cluster) -> None:
    old_root, old_token = web.pyswarm("ca"), web.pyswarm("join-token", "-q", "worker")
    with without_disruption(web):
        output = web.pyswarm("ca", "--rotate", on="m2")
    assert "phase 2 of 3 (reissue)" in output
    assert "Take a new backup" in output
    new_root = web.pyswarm("ca")
    assert new_root != old_root
    assert_only_root(web, new_root)
    assert web.pyswarm("join-token", "-q", "worker").split("-")[-1] != old_token.split("-")[-1]
