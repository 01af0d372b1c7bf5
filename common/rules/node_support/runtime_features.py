"""Refuse to create a container on a runtime that is too old for it (pure).

Released runtimes ignore the fields of a config that they do not know, and one may still run after its node was
upgraded. A runtime therefore lists its features, and the agent asks before it creates a container that needs one.
"""

from collections.abc import Sequence
from typing import Final

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import spec_fields
from pyswarm.proto.v1 import runtime_pb2 as pb

RUNTIME_FEATURES: Final = tuple(field.runtime for field in spec_fields().values() if field.runtime)
"""The features of this version's runtime, each named after the field that requires it."""

RELAYED_BUILDS: Final = "relayed_builds"
"""The runtime confines a build with `is_relayed`, and loads images without naming them. No container needs this."""

KEEPS_FILES: Final = "keeps_files"
"""The runtime has TakeFiles. Without it, a persistent replica's containers start afresh."""

SETTLES_FILES: Final = "settles_files"
"""The runtime has SettleFiles. Without it, an ended task's files stay until its containers are removed."""


def required_runtime_features(config: pb.ContainerConfig) -> list[str]:
    messages = (config, *config.mounts)
    return [feature for feature in RUNTIME_FEATURES if any(getattr(msg, feature, None) for msg in messages)]


def check_runtime_features(required: Sequence[str], runtime: pb.RuntimeVersion) -> None:
    """Raise FailedPrecondition if the runtime lacks any of them."""
    if missing := [feature for feature in required if feature not in runtime.features]:
        # A task's status has no field for a remedy, so it goes into the message.
        raise FailedPrecondition(
            f"this node's runtime ({runtime.version}) is older than its agent and lacks {', '.join(missing)}. "
            "Restart pyswarmd on the node; containers keep running.",
            remedy="",
        )
