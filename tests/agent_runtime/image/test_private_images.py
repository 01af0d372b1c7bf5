"""A node remembers which of its images belong to a stack."""

from pathlib import Path

from pyswarm.agent_runtime.image.references import References

DIGEST = f"sha256:{'1' * 64}"
PINNED = f"docker.io/library/bank_web:latest@{DIGEST}"


def open_references(directory: Path) -> References:
    return References(directory / "images.json", lambda _digest: True)


def test_an_image_stays_private_until_root_names_it(tmp_path: Path) -> None:
    references = open_references(tmp_path)
    references.assign_names((), DIGEST, for_task=True, is_private=True)
    references.assign_names([PINNED], DIGEST, for_task=True)
    assert open_references(tmp_path).origins.of(DIGEST).is_private
    references.assign_names(["docker.io/library/mine:1"], DIGEST)
    assert not open_references(tmp_path).origins.of(DIGEST).is_private


def test_loading_an_image_that_the_node_already_has_does_not_hide_it(tmp_path: Path) -> None:
    references = open_references(tmp_path)
    references.assign_names([f"registry.invalid/postgres:16@{DIGEST}"], DIGEST, for_task=True)
    references.assign_names((), DIGEST, for_task=True, is_private=True)
    assert not references.origins.of(DIGEST).is_private
