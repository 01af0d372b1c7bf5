"""The agent's side of relayed streams: exec, attach, cp, top, port forwards, builds and loads for clients of a manager.

The node opens no port: it dials the manager that the leader names. docs/contributing/relay.md has the design.

    dialer.py       holds the connections to managers, and serves the streams; imports builds.py on first use
    outbox.py       combines waiting output into larger messages
    operations.py   maps a request to the runtime's calls
    builds.py       builds and loads images for the cluster, and confines the client's request
    connections.py  one TCP connection of a port forward, inside the task's network namespace
"""
