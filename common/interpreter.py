"""Start Python so that it never imports from the working directory.

`python -m` and `python -c` put that directory first on `sys.path`, where a user's `calendar.py` would replace the
standard library's and run with the privileges of our process.
"""

import sys
from os import PathLike, fspath


def python_command(*arguments: str | PathLike[str]) -> list[str]:
    """Return the command line that runs this interpreter with `arguments`."""
    # Not -I, which also ignores PYTHONPATH: that is how the daemons find their pinned code.
    return [sys.executable, "-P", *map(fspath, arguments)]
