"""Start a lab for a test, and take it down afterwards.

Examples:

    with formed_lab(managers=1, workers=2) as lab:      # a running cluster
        ...
    with new_lab(managers=1, workers=0) as lab:         # nothing runs yet, so the hosts can be configured
        lab.host("m1").extra_config = "..."
        lab.start_network()
        lab.form_cluster()
"""

import itertools
import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from lib.labs import release

from pyswarm.deploy.lab.lab import Lab

_numbers = itertools.count()


@contextmanager
def formed_lab(*, managers: int, workers: int, version: Path | None = None, labs: Path | None = None) -> Iterator[Lab]:
    """Yield a lab whose hosts have formed a cluster. `version` is one of release.py, by default this checkout."""
    with new_lab(managers=managers, workers=workers, labs=labs) as lab:
        if version is not None:
            for host in lab.hosts.values():
                release.install(version, host)
        lab.start_network()
        lab.form_cluster()
        yield lab


@contextmanager
def new_lab(*, managers: int, workers: int, labs: Path | None = None) -> Iterator[Lab]:
    """Yield a lab of which nothing runs yet. Its folder is in `labs`, by default in a new temporary directory."""
    with ExitStack() as stack:
        if labs is None:
            # Not pytest's directory: a unix socket's path has at most 107 characters.
            labs = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="l")))
        # Its cgroups are named after it, and harness/ownership.py finds their test run by the pid.
        lab = Lab.create(f"t{os.getpid():x}n{next(_numbers)}", managers=managers, workers=workers, labs=labs)
        stack.callback(lab.down)
        yield lab
