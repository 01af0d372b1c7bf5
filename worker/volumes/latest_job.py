"""The `LatestJob` type. It has its own module so that the code that runs jobs need not import `jobs.py`."""

from collections.abc import Callable

from pyswarm.proto.v1 import volume_jobs_pb2 as pb

LatestJob = Callable[[], pb.VolumeJob]
"""Returns the latest version of a job, whose credentials and peer address may change between attempts."""
