"""What a manager counts and computes for `pyswarm metrics`, and the Metrics service that returns it.

Metric names and Prometheus' format are in the exporter (cli/metrics); resource usage is in manager/features/usage.
"""
