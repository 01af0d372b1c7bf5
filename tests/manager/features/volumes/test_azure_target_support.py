"""An Azure target is refused if any node's restic cannot use it, whichever node leads."""

from pathlib import Path

import pytest
from lib.specs.builders import a_cluster
from msgspec.structs import replace

from pyswarm.manager.features.backups.targets import new_target
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Node, NodeStatus
from pyswarm.worker.agent.describe import describe_node

WITH_AZURE, WITHOUT_AZURE = "echo '  azure.connections   set a limit'", "echo '  s3.connections   set a limit'"


@pytest.fixture(autouse=True)
def only_the_test_has_programs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))


def node_with_restic(directory: Path, name: str, script: str) -> Node:
    staged = directory / name
    staged.write_text(f'#!/bin/sh\n[ "$*" = options ] || exit 1\n{script}\n')
    staged.chmod(0o755)
    (directory / "restic").unlink(missing_ok=True)
    staged.rename(directory / "restic")
    return Node(id=name, description=replace(describe_node(), hostname=name))


def create(url: str, *nodes: Node) -> None:
    snapshot = Snapshot.of(a_cluster(), *nodes)
    new_target(snapshot, name="offsite", url=url, credentials_secret="", key="")


def test_one_node_without_azure_refuses_only_azure_targets_until_it_is_fixed_or_has_left(tmp_path: Path) -> None:
    able, unable = node_with_restic(tmp_path, "m1", WITH_AZURE), node_with_restic(tmp_path, "w1", WITHOUT_AZURE)
    with pytest.raises(FailedPrecondition, match="restic on node w1 was built without Azure"):
        create("azure:backups:/shop", able, unable)

    create("/backups", able, unable)
    create("azure:backups:/shop", able, replace(unable, status=NodeStatus(has_left=True)))
    create("azure:backups:/shop", able, node_with_restic(tmp_path, "w1", WITH_AZURE))


def test_a_missing_or_failing_restic_is_not_taken_for_one_without_azure(tmp_path: Path) -> None:
    missing = Node(id="w1", description=describe_node())
    create("azure:backups:/shop", missing, node_with_restic(tmp_path, "w2", "exit 1"))
