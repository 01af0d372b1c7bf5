"""Raft consensus. The only package that imports pysyncobj; the rest of the manager uses `port.Consensus`.

This level has the engine, its event loop step and its operations. `records/` has the data types, `disk/` the
persistence, and `guard/` the PySyncObj core with the layer that makes it conform to the Raft paper.
"""
