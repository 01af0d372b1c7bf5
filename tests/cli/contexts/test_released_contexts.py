"""The contexts that each release has written still open whole.

`released/COMMIT` is a configuration directory that was written by that commit's code. Its key belongs to no cluster.
"""

import json
import shutil
from pathlib import Path

import msgspec
import pytest

from pyswarm.cli.contexts.store import load_context
from pyswarm.cli.settings import SelectedContext, current_context

RELEASED = Path(__file__).with_name("released")


@pytest.mark.parametrize(
    "stored", sorted(RELEASED.glob("*/contexts/*")), ids=lambda path: f"{path.parts[-3]} {path.name}"
)
def test_a_context_keeps_every_value_and_what_it_has_learned(
    stored: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = shutil.copytree(stored.parents[1], tmp_path / "config")
    (config / "contexts" / stored.name / "context.json").chmod(0o600)  # git does not keep the mode
    monkeypatch.setenv("PYSWARM_CONFIG", str(config))

    context = load_context(SelectedContext(stored.name))
    assert json.loads(msgspec.json.encode(context.config)) == json.loads((stored / "context.json").read_text())
    assert (context.learned.user, context.learned.preferred) == ("reader", "10.0.0.2:2377")
    assert current_context() == "office"
