"""The uplink connects a lab with its machine and that machine's networks. A lab without one is sealed.

One process (`daemon.py`) serves both directions with ordinary sockets, so the machine gets no link, route or firewall
rule. `outbound.py` carries the hosts' connections out. `ports.py` decides which ports appear on 127.0.0.1, and
`relay.py` serves them; `container_ports.py` follows those of standalone containers. `host_sockets.py` relays the
hosts' unix sockets.

`control.py` starts and stops that process, gives the hosts the machine's settings
(`machine_settings.py`), and gives the user (`owner.py`) a context (`context.py`). `record.py` is the stored state.
"""
