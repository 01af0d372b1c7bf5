"""Secret rotation on a cluster, for a service whose secrets are updated in place."""

import pytest
from lib.labs.cluster import Cluster

pytestmark = pytest.mark.journey("secrets")

# Prints the secret at startup, and again on every SIGHUP.
SCRIPT = 'say() { echo "holds $(cat /run/secrets/key)"; }; trap say HUP; say; while :; do sleep 1; done'


def test_a_new_version_is_updated_in_place_and_signalled_without_a_restart(cluster: Cluster):
    image = cluster.web_image("1")
    m1 = cluster.lab.host("m1")
    m1.run("sh", "-c", "printf first >/tmp/key")
    cluster.pyswarm("secret", "create", "key", "/tmp/key", on="m1")
    cluster.pyswarm(
        *("service", "create", "-d", "--name", "steady", "--replicas", "2", "--stop-grace-period", "1s"),
        *("--secret", "source=key,propagation=in-place,signal=SIGHUP", "--entrypoint", "/bin/sh", image, "-c", SCRIPT),
    )

    def log_lines() -> list[str]:
        return sorted(cluster.pyswarm("service", "logs", "--raw", "steady").splitlines())

    cluster.until(lambda: log_lines() == ["holds first"] * 2, "both to hold the first version")
    before = {r.id for r in cluster.running("steady")}
    for content, name in (("second", "key.2"), ("third", "key.3")):
        m1.run("sh", "-c", f"printf {content} >/tmp/key")
        assert name in cluster.pyswarm("secret", "rotate", "-q", "key", "/tmp/key", on="m1")
        cluster.until(lambda c=content: log_lines().count(f"holds {c}") == 2, f"both to be told of the {content}")  # type: ignore[misc]
    assert {r.id for r in cluster.running("steady")} == before
    # The first version is unused: neither the service's previous spec nor any running task needs it.
    assert cluster.pyswarm("secret", "ls", "--format", "{{.Name}}").split() == ["key.2", "key.3"]
    m1.run("rm", "/tmp/key")
    cluster.pyswarm("service", "rm", "steady")
    # Until then the secrets are in use.
    cluster.until(lambda: not any(before & set(cluster.containers(h)) for h in cluster.up()), "both to be gone")
    cluster.pyswarm("secret", "prune", "-a", "-f")
