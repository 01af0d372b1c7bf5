"""Standalone containers: those that a user runs on this node without a service, with or without a cluster.

    subsystem.py     the entry point, which loads `components.py` when the node first needs it
    service.py       the `Local` gRPC service on the worker's socket
    containers.py    user operations: create, start, stop, rename, remove, wait
    controller.py    reconciliation: exits, restart policies, removal; `lifecycle.py` decides (pure)
    runtime_watch.py tracks container state from the runtime
    table.py         the containers by id and name; `journal.py` persists them
    validation.py, config.py, names.py    spec validation, runtime configuration, generated names (pure)
    checks.py, images.py                  health checks, and cached image metadata
    networks/        their networks, addresses and ports

The runtime owns files, logs, streams and exit codes. Tasks are in `worker/agent`.
"""
