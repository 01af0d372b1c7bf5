"""Docker's side of a migration: stop, guard and start its services and containers, and leave its swarm."""
