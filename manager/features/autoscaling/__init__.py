"""Scale a service by its usage: the pure decision, its explanation, and the loop that the leader runs."""
