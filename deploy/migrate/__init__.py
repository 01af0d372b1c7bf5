"""`pyswarm migrate`: move a Docker swarm or a Compose host to pyswarm on the same machines, with a way back.

Each command reads both systems into an inventory, derives a plan from it, and acts. The client stores nothing: an
interrupted command can be run again from any machine. See docs/contributing/decisions/migration.md.
"""
