"""Compatibility entry point, started by the first release's pyswarmd. See `member/restore.py`."""

from pyswarm.manager.member.restore import main as main

if __name__ == "__main__":
    main()
