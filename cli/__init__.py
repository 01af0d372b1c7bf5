"""The `pyswarm` command: a client of the control API, pyswarmd and the local runtime. Imports no daemon's code.

Each layer imports only those below it. The contract is in `pyproject.toml`.

    launcher, main                              the entry point and the table of commands
    api                                         the entry point for Python programs
    commands                                    one module for each command or group: flags in, output out
    dashboard, doctor, metrics, projects        features that are larger than a command
    kubernetes, progress                        manifests; waiting for the cluster with a progress display
    compose                                     stack files and Compose projects, parsed into specs
    flags                                       command-line flags, parsed into specs
    client                                      the Python client, which returns the records of `view`
    contexts                                    connections to remote clusters
    view, transport                             tables and JSON (pure); local calls without an event loop
    the other modules                           settings, Click's classes, files and standard streams

A command's module is imported from its group's table (`lazy_group.py`), and imports at the top what the command needs.
An import inside a function loads a whole feature that most calls do not use, such as contexts or templates.
"""
