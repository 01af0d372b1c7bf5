"""Run a function of the uplink's process in one of the lab's network namespaces."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import TypeVar

from pyswarm.deploy.lab.process import ProcessHandle
from pyswarm.worker.kernel.namespaces import NamespaceHandle

T = TypeVar("T")


def run_in_network(process: ProcessHandle, work: Callable[[], T]) -> T:
    """Run `work` in the network namespace of `process`. Raises OSError.

    It gets a thread that then ends, because in a user namespace no thread can return to the machine's network.
    """
    with closing(NamespaceHandle(process.network_namespace)) as namespace, ThreadPoolExecutor(1) as thread:
        thread.submit(namespace.enter).result()
        return thread.submit(work).result()
