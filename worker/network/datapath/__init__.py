"""The data path between nodes: its description, access control, encryption, and reachability probes.

`describe.py` detects the node's address, MTU and kernel support. `guard.py` lets only peers send to the data path port,
by the rules of `guard_rules.py`. `wireguard.py` manages the encrypting device, with `keys.py` and
`wireguard_messages.py`. `prober.py` probes the peers: `rounds.py` schedules and evaluates, `probes.py` encodes,
`taps.py` has the packet sockets on the tunnels, and `findings.py` the messages. The tunnels themselves, and what they
carry, belong to `overlay` and `mesh`.
"""
