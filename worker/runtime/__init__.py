"""The agent's interface to the runtime: `port.py`, and its gRPC client for agent_runtime in `client.py`."""
