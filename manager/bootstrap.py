"""Compatibility entry point, started by the first release's pyswarmd. See `member/bootstrap.py`."""

from pyswarm.manager.member.bootstrap import main as main

if __name__ == "__main__":
    main()
