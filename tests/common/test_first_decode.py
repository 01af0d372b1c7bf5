"""The daemons decode records in several threads. msgspec before 0.23 crashes if two meet a type at once."""

import subprocess
import sys

import pytest

PROGRAM = """
import threading, msgspec

is_resolving, has_decoded = threading.Event(), threading.Event()

def slow_annotation():
    is_resolving.set()
    has_decoded.wait(0.1)
    return int

class Inner(msgspec.Struct):
    number: "slow_annotation()"

class Outer(msgspec.Struct):
    inner: Inner

def decode():
    return msgspec.json.decode(b'{"inner": {"number": 7}}', type=Outer)

threading.Thread(target=decode).start()
is_resolving.wait()
print(decode().inner.number)
has_decoded.set()
"""


@pytest.mark.long
def test_a_type_can_be_decoded_while_another_thread_still_resolves_it():
    assert subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, check=True).stdout == b"7\n"
