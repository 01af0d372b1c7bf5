"""Container lifecycle: create, start, stop and remove, and recovery after a daemon restart.

`lifecycle.py` is the state machine. `spawner/` is the containers' parent process and `logs/` handles their output;
`exec/`, `attach/`, `stats/`, `mounts/` and `runs/` hold the other operations.
"""
