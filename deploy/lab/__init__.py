"""A lab cluster on one machine: hosts made of namespaces, running the same daemons as a real machine.

`topology.py` defines a lab's hosts and addresses (pure); `machine.py` is one host; `switch.py` connects them;
`fork_server.py` runs `pyswarm` on them; `lab.py` brings a cluster up and down and is the library that the end-to-end
tests use; `uplink` connects a lab with the machine; `cli.py` and `lifecycle.py` are `pyswarm lab …`.

A host is a pid, mount, network, uts and ipc namespace whose first process is `init.py`; killing that process simulates
a power cut. The machine's own network is not touched: hosts and registry share a bridge in a separate network
namespace. Nor are its mounts: `process.py` starts each daemon in a mount namespace of its own.
"""
