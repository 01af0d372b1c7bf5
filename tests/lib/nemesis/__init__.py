"""Jepsen-style fault injection against real managers, with recorded histories and a linearizability check."""
