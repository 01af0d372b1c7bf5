"""Compatibility entry point, started by the first release's pyswarmd. See `member/recover.py`."""

from pyswarm.manager.member.recover import main as main

if __name__ == "__main__":
    main()
