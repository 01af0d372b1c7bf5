"""Freed memory is reused while an archive is streamed, and released afterwards."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

_PROGRAM = """
from resource import RUSAGE_SELF, getrusage
from pyswarm.engine.heap import streaming_heap_thresholds

def faults():
    before = getrusage(RUSAGE_SELF).ru_minflt
    for _ in range(50):
        b"x" * (len(__name__) << 18)
    return getrusage(RUSAGE_SELF).ru_minflt - before

with streaming_heap_thresholds():
    with streaming_heap_thresholds():
        faults()
    print(faults())
print(faults())
"""


def test_pages_are_released_only_after_the_last_archive() -> None:
    sparing = {"MALLOC_MMAP_THRESHOLD_": "8192", "MALLOC_TRIM_THRESHOLD_": "8192"}
    done = subprocess.run([sys.executable, "-c", _PROGRAM], env=sparing, capture_output=True, check=True)
    meanwhile, afterwards = map(int, done.stdout.split())
    assert meanwhile < 25 < afterwards
