"""Detailed container usage, parsed from both cgroup versions."""

import os

from pyswarm.agent_runtime.kernel.cgroups.usage_details import parse_details
from pyswarm.proto.v1 import runtime_pb2 as pb

NET_DEV = """Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier
    lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0
  eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0
"""


def test_the_machines_time_is_added_up_as_docker_does_and_loopback_is_left_out() -> None:
    details = parse_details({"stat": "cpu  1 2 3 4 5 6 7 800 900\ncpu0 1\ncpu1 1\nintr 5\n", "net/dev": NET_DEV})
    assert (details.machine_cpu_ns, details.online_cpus) == (28 * 10**9 // os.sysconf("SC_CLK_TCK"), 2)
    received = {"received_bytes": 1, "received_packets": 2, "received_errors": 3, "received_dropped": 4}
    sent = {"sent_bytes": 5, "sent_packets": 6, "sent_errors": 7, "sent_dropped": 8}
    assert details.interfaces == [pb.InterfaceCounts(name="eth0", **received, **sent)]


def test_both_cgroup_versions_give_the_same_details() -> None:
    both = {"cpu.stat": "nr_periods 4\n", "memory.stat": "inactive_file 12\n"}
    v1 = {
        "memory.max_usage_in_bytes": "70\n",
        "memory.failcnt": "3\n",
        "blkio.throttle.io_service_bytes_recursive": "8:16 Read 10\n8:16 Write 20\n8:16 Total 30\nTotal 30\n",
        "blkio.throttle.io_serviced_recursive": "8:16 Read 1\n8:16 Write 2\nTotal 3\n",
    }
    v2 = {
        "memory.peak": "70\n",
        "memory.events": "low 0\nmax 3\n",
        "io.stat": "8:16 rbytes=10 wbytes=20 rios=1 wios=2\n",
    }
    details = parse_details(both | v1)
    assert details == parse_details(both | v2)
    assert (details.periods, details.memory_peak_bytes, details.memory_failures) == (4, 70, 3)
    assert details.memory == {"inactive_file": 12}
    assert details.devices == [pb.DeviceCounts(major=8, minor=16, read_bytes=10, written_bytes=20, reads=1, writes=2)]
