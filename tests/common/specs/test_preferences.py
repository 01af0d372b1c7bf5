"""A spread preference that names no label is dropped with a warning, whichever way it comes in."""

import pytest

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.specs.constraint import label_preferences, preference_warnings
from pyswarm.engine.docker_json.read_service import read_service


@pytest.mark.parametrize("key", ["zone", "node.role", "node.labels.", ""])
def test_it_is_dropped_with_a_warning(key: str) -> None:
    keys = (key, "Node.Labels.zone", "node.id")
    assert label_preferences(keys) == ("Node.Labels.zone",)
    (warning,) = preference_warnings(keys)
    assert f"placement preference {key!r} is ignored" in warning


def test_dockers_api_drops_it() -> None:
    placement = {"Preferences": [{"Spread": {"SpreadDescriptor": key}} for key in ("zone", "node.labels.a")]}
    spec = read_service(RecordingObject({"TaskTemplate": {"ContainerSpec": {"Image": "a"}, "Placement": placement}}))
    assert spec.task_template.placement.preferences == ("node.labels.a",)
