"""Worker nodes whose containers run on an existing Docker Engine, on Linux or Windows.

The ordinary agent runs there in one process (`agent.py`), with `engine/` as its runtime and `network/` as its network.
`membership.py` joins and leaves. On Linux pyswarmd supervises the process (`main.py`); on Windows a service does
(`windows/`). `metadata_guard.py` has the only firewall rule, on Linux.
"""
