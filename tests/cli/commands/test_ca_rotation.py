"""`pyswarm ca --rotate` and its companions, against a real manager whose agent never reports."""

import io
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.managers.user_cluster import UserCluster, user_cluster
from lib.pki.imported_cas import make_ca
from lib.specs.builders import FakeClock
from msgspec.structs import replace

from pyswarm.cli.progress.root_rotation import REMEDY_AFTER_SECONDS, RotationReporter
from pyswarm.cli.view.cluster.root_rotation import remaining_steps
from pyswarm.common.printable import escape_line
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.v1.root_rotation_pb2 import RootRotationStatus


@pytest.fixture
def cluster(pyswarm: Any) -> Iterator[UserCluster]:
    with user_cluster() as cluster:
        pyswarm.paths = cluster.leader.paths
        yield cluster


@pytest.mark.long
def test_a_rotation_is_started_shown_and_aborted(pyswarm: Any, cluster: UserCluster, tmp_path: Path) -> None:
    before, new_ca = cluster.root_ca, make_ca()
    certificate_file, key_file = map(str, new_ca.write(tmp_path))
    rotate = ("ca", "--rotate", "--detach", "--ca-cert", certificate_file, "--ca-key", key_file)
    (node,) = cluster.snapshot.nodes()
    cluster.write(Update(replace(node, description=NodeDescription("m1"))))

    assert "When it has ended:\n\n- Take a new backup" in pyswarm.ok(*rotate, "--cert-expiry", "48h")
    assert cluster.snapshot.cluster.spec.node_cert_expiry_seconds == 48 * 3600
    assert pyswarm.ok("ca") == before.certificate_pem + new_ca.certificate_pem
    assert "waits for m1" in pyswarm.fails("ca", "--force")

    assert "aborted" in pyswarm.ok("ca", "--abort")
    assert cluster.root_ca == before
    assert pyswarm.ok("ca", "--watch") == f"No root rotation is in progress. The root's digest is {before.digest}.\n"
    assert "no root rotation is in progress" in pyswarm.fails("ca", "--abort")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--ca-cert ca.pem", "--ca-cert needs --rotate"),
        ("--abort --cert-expiry 1h", "--cert-expiry needs --rotate"),
        ("--rotate --abort", "only one of"),
        ("--watch --detach", "cannot be combined"),
        ("--rotate --ca-key ca-key.pem", "--ca-key needs --ca-cert"),
        ("--rotate --external-ca protocol=cfssl,url=https://ca.test", "--external-ca needs --ca-cert"),
        ("--rotate --ca-cert ca.pem", "neither a key nor an external CA"),
        ("--rotate --ca-cert nosuch.pem --ca-key ca-key.pem", "nosuch.pem"),
        ("--rotate --ca-cert ca.pem --ca-key other-key.pem", "other-key.pem does not match"),
    ],
)
def test_wrong_flags_are_refused_before_a_manager_is_asked(
    pyswarm: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: str, message: str
) -> None:
    monkeypatch.chdir(tmp_path)
    make_ca().write(tmp_path)
    make_ca().write(tmp_path, "other")
    result = pyswarm.run("ca", *flags.split())
    assert result.status != 0
    assert message in result.err


def test_a_log_gets_each_line_of_a_phase_once_and_a_remedy_when_the_wait_lasts() -> None:
    out, clock = io.StringIO(), FakeClock()
    reporter = RotationReporter(out, is_quiet=False, clock=clock)
    waits = [{"hostname": "w\x1b1", "reason": "down", "remedy": "Start it."}]
    for phase in (1, 1, 1, 2, 0):
        reporter.show(RootRotationStatus(phase=phase, nodes=2, waiting_nodes=1, waits=waits if phase else []))
        clock.advance(REMEDY_AFTER_SECONDS)
    node_line = escape_line("  w\x1b1: down")
    assert out.getvalue().splitlines() == [
        *("phase 1 of 3 (trust): 1 of 2 nodes done", node_line, "Start it."),
        *("phase 2 of 3 (reissue): 1 of 2 nodes done", node_line),
    ]


def test_the_advice_mentions_users_and_skipped_workers_only_if_there_are_any() -> None:
    plain = remaining_steps("DIGEST", user_names=[], skipped_nodes=[])
    assert "context" not in plain
    assert "skipped" not in plain
    full = remaining_steps("DIGEST", user_names=["alice", "ci"], skipped_nodes=["w2"])
    assert all(part in full for part in ("alice, ci", "--root-digest DIGEST", "skipped: w2"))
