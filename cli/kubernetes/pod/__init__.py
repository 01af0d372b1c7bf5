"""Translate a Kubernetes pod template into the keys of a stack file's service (pure).

`pod_spec.py` is the entry point. Each module declares the field tables of the types that it translates. Workloads,
Services and the objects that a pod refers to belong to the parent package (`../pod_interface.py`).
"""
