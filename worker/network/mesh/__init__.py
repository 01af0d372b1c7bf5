"""The routing mesh: every entry answers on the published ports of all nodes, and tasks see who calls.

The ports of this node's own tasks are not here (../ports.py): the mesh ends in their rules.
"""
