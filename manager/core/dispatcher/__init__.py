"""Dispatcher: node assignments, status reports and heartbeats. The logic here is pure; `serving/` talks to agents."""
