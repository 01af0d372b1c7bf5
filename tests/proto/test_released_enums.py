"""Released clients and agents cannot decode a message that has an enum value which they do not know.

tests/e2e/test_upgrade.py runs the releases' own decoders.
"""

import importlib
import pkgutil

import pytest
from google.protobuf import descriptor_pool
from lib.specs.workload_spec import LOGS

from pyswarm.proto import v1
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.v1 import types_pb2

RELEASED_ENUMS = {
    "AssignmentsMessage.Type": range(2),
    "Availability": range(4),
    "BuildProgress.Kind": range(6),
    "Concurrency": range(4),
    "ContainerState": range(6),
    "FailureAction": range(4),
    "JobState": range(4),
    "MountType": range(4),
    "NodeState": range(5),
    "PlacementStrategy": range(3),
    "PublishMode": range(3),
    "RaftQuorum": range(4),
    "RaftRole": range(5),
    "Reachability": range(3),
    "RestartCondition": range(4),
    "Role": range(3),
    "StartCondition": range(4),
    "TaskState": (0, 64, 192, 256, 320, 384, 448, 512, 576, 640, 704, 768, 800, 832),
    "UpdateHold": range(3),
    "UpdateOrder": range(3),
    "UpdateState": range(7),
    "VolumePolicy": range(3),
}
"""The numbers that 7e450e6c knows. 7de8cba has the same ones, but lacks three of the enums."""


@pytest.fixture(scope="module")
def pool() -> descriptor_pool.DescriptorPool:
    for module in pkgutil.iter_modules(v1.__path__):
        if module.name.endswith("_pb2"):
            importlib.import_module(f"{v1.__name__}.{module.name}")
    return descriptor_pool.Default()


@pytest.mark.parametrize("name", RELEASED_ENUMS)
def test_a_released_enum_gains_no_value(name: str, pool: descriptor_pool.DescriptorPool) -> None:
    numbers = [value.number for value in pool.FindEnumTypeByName(f"pyswarm.v1.{name}").values]
    assert numbers == list(RELEASED_ENUMS[name]), "send a known value and a flag: see FLAGGED_VALUES in the codec"


def test_a_task_volume_is_sent_as_a_tmpfs_with_a_flag() -> None:
    """A reader that misses the flag must take its source neither for a host path nor for a named volume."""
    message = to_message(LOGS, types_pb2.Mount)
    assert (message.type, message.is_task_volume) == (types_pb2.TMPFS, True)
    assert from_message(message, Mount) == LOGS
