"""Compare the outcomes of another project's test suite with the expected failures."""

import os
from collections.abc import Collection, Sequence
from pathlib import Path


def summarize(outcomes: Sequence[tuple[str, str]], expected: Collection[str]) -> int:
    """Print a line of counts, after the tests that pass although they are expected to fail; return the exit code.

    `outcomes` are (test, "passed", "failed" or "skipped"). The code is 1 if any of them is a surprise.
    """
    passed, failed = ([test for test, outcome in outcomes if outcome == wanted] for wanted in ("passed", "failed"))
    unexpected = [test for test in passed if test in expected]
    for test in unexpected:
        print(f"passed, although it cannot: {test}")
    print(f"{len(passed)} passed, {len(failed)} failed, {len(outcomes) - len(passed) - len(failed)} skipped")
    return int(bool(unexpected) or any(test not in expected for test in failed))


def kernel_ignores_soft_limits() -> bool:
    """Recent kernels accept the soft memory limit of cgroup v1, but do not store it."""
    hierarchy, limit = Path("/sys/fs/cgroup/memory"), 1 << 24
    if not (hierarchy / "memory.soft_limit_in_bytes").exists():
        return False
    file = hierarchy / f"pyswarm-probe-{os.getpid()}/memory.soft_limit_in_bytes"
    file.parent.mkdir()
    try:
        file.write_text(str(limit))
        return int(file.read_text()) != limit
    finally:
        file.parent.rmdir()
