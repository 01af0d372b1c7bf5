"""The routing mesh: every entry node answers on the published ports of all nodes, and tasks see the client's address.

The ports of this node's own tasks are in ../host/ports.py; the mesh hands connections over to those rules.
"""
