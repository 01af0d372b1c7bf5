"""The client for Python programs (docs/guides/python.md). Only the names in `__all__` are public.

`client.py` and its parts implement each method once, for asyncio, on top of `cli/library`. `blocking.py` runs
those methods on the thread of `loop_thread.py`. The package `pyswarm` itself exports both clients.
"""

from pyswarm.cli.api.client import Client, connect
from pyswarm.cli.api.execution import ExecResult
from pyswarm.cli.library.logs import LogLine
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.up.down import DownResult
from pyswarm.cli.library.up.result import UpResult
from pyswarm.cli.library.volumes.saved_data import SavedData
from pyswarm.cli.records import ServiceRow, StackChange, TaskList
from pyswarm.proto.v1.control_pb2 import ClusterEvent
from pyswarm.proto.v1.logs_pb2 import LogMessage

__all__ = [
    "Client",
    "ClusterEvent",
    "DownResult",
    "ExecResult",
    "LogLine",
    "LogMessage",
    "Plan",
    "SavedData",
    "ServiceRow",
    "StackChange",
    "Summary",
    "TaskList",
    "UpResult",
    "connect",
]
