"""The agent's client of the managers' dispatcher: sessions, heartbeats, assignments and status reports."""
