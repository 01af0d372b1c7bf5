"""The checks of `pyswarm doctor`: this machine, and its connectivity to the managers. They change nothing.

The `probe_*` modules gather the records of `facts.py`; the `*_findings` modules turn them into findings, and are pure.
"""
