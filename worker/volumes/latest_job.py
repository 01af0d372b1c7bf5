"""The type through which job code reads its job, without importing `jobs.py`, which imports that code lazily."""

from collections.abc import Callable

from pyswarm.proto.v1 import volume_jobs_pb2 as pb

LatestJob = Callable[[], pb.VolumeJob]
"""Return a job as it was last sent: its credentials and its peer's address may change between attempts."""
