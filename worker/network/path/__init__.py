"""The way between nodes: what a node says of it, who may use it, its encryption, and whether it is open.

`describe.py` finds the node's address, MTU and abilities. `guard.py` lets only peers send to the data path port, by the
rules of `guard_rules.py`. `wireguard.py` keeps the encrypting device, with `keys.py` and `wireguard_messages.py`.
`lookout.py` probes the peers: `rounds.py` decides when and judges, `probes.py` encodes, `taps.py` is the door to the
tunnels, `findings.py` has the words. The tunnels themselves, and what they carry, belong to `overlay` and `mesh`.
"""
