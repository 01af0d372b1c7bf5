"""Dependencies shared by the steps of one build."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from pyswarm.agent_runtime.builder.directories import BuildDirectories
from pyswarm.agent_runtime.builder.files.sources import Sources
from pyswarm.agent_runtime.builder.files.trees import Tree
from pyswarm.agent_runtime.builder.plan.steps import Origin, Plan
from pyswarm.agent_runtime.builder.session import BuildSession
from pyswarm.agent_runtime.components import RuntimeComponents
from pyswarm.agent_runtime.image.writer import ImageWriter
from pyswarm.proto.v1 import build_pb2 as pb


@dataclass(frozen=True)
class BuildEnvironment:
    """What a build's steps share. `tree` returns the files of a stage or context, waiting until they are available."""

    request: pb.BuildRequest
    plan: Plan
    session: BuildSession
    sources: Sources
    tree: Callable[[Origin], Awaitable[Tree]]
    scratch: Path
    directories: BuildDirectories
    image_writer: ImageWriter
    parts: RuntimeComponents
    relayed_memory_bytes: int
    """The node's memory limit for relayed builds."""
