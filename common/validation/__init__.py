"""Validate specs of services, containers, networks, secrets, nodes and the cluster before they are stored (pure).

A module here walks a spec and reports its problems (`common/problems.py`), with the help of `rules`, `specs` and
`values`. Those never import this package, so shared code belongs in them. Checks that need the cluster's other
objects, such as whether a name is taken, belong in the manager.
"""
