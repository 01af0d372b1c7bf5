"""The `pyswarm` command: a client of the control API, pyswarmd and the local runtime. Imports no daemon's code.

Each layer imports only those below it. The contract is in `pyproject.toml`.

    launcher, main                              the entry point and the table of commands
    api, commands                               the client for Python programs; the commands: flags in, output out
    dashboard, doctor, metrics                  features that are larger than a command
    progress                                    progress displays on a terminal
    library                                     the operations, with their predictions and questions; prints nothing
    kubernetes, compose                         manifests, stack files and Compose's conventions, parsed into specs
    flags                                       command-line flags, parsed into specs
    client                                      the daemons' calls, one method for each
    contexts                                    connections to remote clusters
    view, transport                             tables and JSON (pure); local calls without an event loop
    the other modules                           settings, notices, Click's classes, files and standard streams

A command's module is imported from its group's table (`lazy_group.py`), and imports at the top what the command needs.
An import inside a function loads a whole feature that most calls do not use, such as contexts or templates.
"""
