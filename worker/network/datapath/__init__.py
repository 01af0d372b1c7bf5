"""The data path between nodes: access control, encryption, and reachability probes.

`guard.py` applies the rules in `guard_rules.py`, which let only peers send to the data path port.
`wireguard.py` manages the WireGuard device, using `keys.py` and `wireguard_messages.py`; `key_rotation.py` replaces
its key. `prober.py` probes the paths to the peers: `rounds.py` schedules and
evaluates the probes, `probes.py` encodes them, `taps.py` sends them on packet sockets, and `findings.py` builds the
problem messages. `handshake_watch.py` and `suspects.py` find a dead peer sooner, by unanswered connections.
`tunnel.py` is the VXLAN device of which `overlay` and `mesh` each have one.
"""
